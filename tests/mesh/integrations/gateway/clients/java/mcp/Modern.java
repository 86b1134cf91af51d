import io.modelcontextprotocol.json.McpJsonDefaults;
import io.modelcontextprotocol.modern.McpSchema.CallToolResult;
import io.modelcontextprotocol.modern.McpSchema.ElicitFormRequest;
import io.modelcontextprotocol.modern.McpSchema.ElicitResult;
import io.modelcontextprotocol.modern.McpSchema.Implementation;
import io.modelcontextprotocol.modern.McpSchema.ProgressParams;
import io.modelcontextprotocol.modern.McpSchema.TextContent;
import io.modelcontextprotocol.modern.client.McpAsyncClient;
import io.modelcontextprotocol.modern.client.McpClient;
import io.modelcontextprotocol.modern.client.transport.HttpClientMcpTransport;
import io.modelcontextprotocol.modern.client.transport.McpHttpRequestCustomizer;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.CopyOnWriteArrayList;
import reactor.core.publisher.Mono;

/** The official MCP client for protocol 2026-07-28. The arguments are URLs. */
public class Modern {
    static final Duration TIMEOUT = Duration.ofMinutes(10);

    final McpAsyncClient client;
    final String streamKey = UUID.randomUUID().toString();
    final List<String> stream = new CopyOnWriteArrayList<>();
    volatile String question = "";

    public static void main(String[] urls) throws Exception {
        for (String url : urls) {
            var received = new Modern(url).visit();
            System.out.println(McpJsonDefaults.getMapper().writeValueAsString(received));
        }
    }

    Modern(String url) {
        var bearer = McpHttpRequestCustomizer.fromSync(
            (request, headers, context) -> headers.set("Authorization", "Bearer " + System.getenv("TOKEN")));
        var transport = HttpClientMcpTransport.builder(url).requestCustomizer(bearer).connectTimeout(TIMEOUT).build();
        client = McpClient.async(transport)
            .clientInfo(Implementation.builder("test", "1").build())
            .roundTimeout(TIMEOUT)
            .formElicitation(this::answer)
            .build();
    }

    Map<String, Object> visit() {
        client.listTools().list().block();
        String call = run("shout", Map.of("text", "tea")).block();
        client.tool("spell").arguments(Map.of("key", streamKey)).progress(this::acknowledge).call().block();
        String result = run("plan", Map.of("text", "tea")).block();
        return Map.of(
            "call", call,
            "stream", stream,
            "question", question,
            "has_form", !question.isEmpty(),
            "result", result,
            "cancelled", List.of(cancel("hang"), cancel("hang_in_step")));
    }

    Mono<Void> acknowledge(ProgressParams progress) {
        if (progress.message() == null || progress.message().isEmpty()) {
            return Mono.empty(); // a heartbeat
        }
        stream.add(progress.message());
        return run("acknowledge", Map.of("key", streamKey)).then();
    }

    Mono<ElicitResult> answer(ElicitFormRequest form) {
        question = form.message();
        return Mono.just(ElicitResult.accept(Map.of("answer", "noon")));
    }

    String cancel(String tool) {
        Map<String, Object> key = Map.of("key", UUID.randomUUID().toString());
        var call = run(tool, key).subscribe();
        run("began", key).block();
        call.dispose();
        return run("ended", key).block();
    }

    Mono<String> run(String tool, Map<String, Object> arguments) {
        return client.tool(tool).arguments(arguments).call().map(Modern::textOf);
    }

    static String textOf(CallToolResult result) {
        String text = ((TextContent) result.content().get(0)).text();
        if (Boolean.TRUE.equals(result.isError())) {
            throw new IllegalStateException(text);
        }
        return text;
    }
}
