import io.modelcontextprotocol.client.McpAsyncClient;
import io.modelcontextprotocol.client.McpClient;
import io.modelcontextprotocol.client.transport.HttpClientStreamableHttpTransport;
import io.modelcontextprotocol.json.McpJsonDefaults;
import io.modelcontextprotocol.json.McpJsonMapper;
import io.modelcontextprotocol.json.TypeRef;
import io.modelcontextprotocol.spec.McpSchema.CallToolRequest;
import io.modelcontextprotocol.spec.McpSchema.CallToolResult;
import io.modelcontextprotocol.spec.McpSchema.ProgressNotification;
import io.modelcontextprotocol.spec.McpSchema.TextContent;
import java.net.URI;
import java.net.http.HttpRequest;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.regex.MatchResult;
import java.util.regex.Pattern;
import reactor.core.publisher.Mono;

/** The official MCP client for protocols up to 2025-11-25. The arguments are URLs. */
public class Legacy {
    static final McpJsonMapper JSON = McpJsonDefaults.getMapper();
    static final Pattern QUESTION = Pattern.compile("asks: (.*)\n.* call (\\w+) with (.*)");
    static final Duration TIMEOUT = Duration.ofMinutes(10);

    final McpAsyncClient client;
    final String streamKey = UUID.randomUUID().toString();
    final List<String> stream = new CopyOnWriteArrayList<>();

    public static void main(String[] urls) throws Exception {
        for (String url : urls) {
            var received = new Legacy(url).visit();
            System.out.println(JSON.writeValueAsString(received));
        }
    }

    Legacy(String url) {
        var request = HttpRequest.newBuilder().header("Authorization", "Bearer " + System.getenv("TOKEN"));
        var transport = HttpClientStreamableHttpTransport.builder(url)
            .endpoint(URI.create(url).getPath())
            .requestBuilder(request)
            .connectTimeout(TIMEOUT)
            .build();
        client = McpClient.async(transport)
            .initializationTimeout(TIMEOUT)
            .requestTimeout(TIMEOUT)
            .enableCallToolSchemaCaching(true)
            .progressConsumer(this::acknowledge)
            .build();
    }

    Map<String, Object> visit() throws Exception {
        client.initialize().block();
        client.listTools().block(); // the client checks results against these schemas
        String call = run("shout", Map.of("text", "tea")).block();
        var spell = CallToolRequest.builder("spell").arguments(Map.of("key", streamKey)).progressToken(streamKey);
        client.callTool(spell.build()).block();

        // Do what a model would do.
        String asking = run("plan", Map.of("text", "tea")).block();
        MatchResult question = QUESTION.matcher(asking).results().findFirst().orElseThrow();
        var answer = JSON.readValue(question.group(3), new TypeRef<Map<String, Object>>() {});
        answer.put("answer", "noon");
        String result = run(question.group(2), answer).block();

        var abandoned = List.of(abandon("hang"), abandon("hang_in_step"));
        var states = abandoned.stream().map(key -> run("state", Map.of("key", key)).block()).toList();
        client.closeGracefully().block();
        return Map.of(
            "call", call,
            "stream", stream,
            "question", question.group(1),
            "result", result,
            "abandoned", abandoned,
            "states", states);
    }

    Mono<Void> acknowledge(ProgressNotification progress) {
        if (progress.message() == null || progress.message().isEmpty()) {
            return Mono.empty(); // a heartbeat
        }
        stream.add(progress.message());
        return run("acknowledge", Map.of("key", streamKey)).then();
    }

    /** Gives up a call that has begun, as the client does at its timeout, and returns the call's key. */
    String abandon(String tool) {
        String key = UUID.randomUUID().toString();
        var call = run(tool, Map.of("key", key)).subscribe();
        run("began", Map.of("key", key)).block();
        call.dispose();
        return key;
    }

    Mono<String> run(String tool, Map<String, Object> arguments) {
        var request = CallToolRequest.builder(tool).arguments(arguments);
        return client.callTool(request.build()).map(Legacy::textOf);
    }

    static String textOf(CallToolResult result) {
        String text = ((TextContent) result.content().get(0)).text();
        if (Boolean.TRUE.equals(result.isError())) {
            throw new IllegalStateException(text);
        }
        return text;
    }
}
