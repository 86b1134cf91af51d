import com.google.gson.Gson;
import io.a2a.A2A;
import io.a2a.client.Client;
import io.a2a.client.ClientEvent;
import io.a2a.client.MessageEvent;
import io.a2a.client.TaskEvent;
import io.a2a.client.TaskUpdateEvent;
import io.a2a.client.config.ClientConfig;
import io.a2a.client.transport.jsonrpc.JSONRPCTransport;
import io.a2a.client.transport.jsonrpc.JSONRPCTransportConfig;
import io.a2a.client.transport.rest.RestTransport;
import io.a2a.client.transport.rest.RestTransportConfig;
import io.a2a.client.transport.spi.interceptors.ClientCallContext;
import io.a2a.spec.AgentCard;
import io.a2a.spec.Message;
import io.a2a.spec.Part;
import io.a2a.spec.Task;
import io.a2a.spec.TaskArtifactUpdateEvent;
import io.a2a.spec.TaskIdParams;
import io.a2a.spec.TaskQueryParams;
import io.a2a.spec.TextPart;
import io.a2a.spec.TransportProtocol;
import java.net.URI;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.function.BiConsumer;
import java.util.stream.Collectors;

/** The official client of A2A 1.0. The first argument is "call" or "cancel", and the others are URLs. */
public class Main {
    static final Map<String, String> HEADERS = Map.of(
        "Authorization", "Bearer " + System.getenv("TOKEN"),
        "A2A-Version", "1.0"); // this prerelease does not send it by itself
    static final ClientCallContext CONTEXT = new ClientCallContext(Map.of(), HEADERS);

    public static void main(String[] arguments) throws Exception {
        for (String url : List.of(arguments).subList(1, arguments.length)) {
            String path = URI.create(url).getPath() + ".well-known/agent-card.json";
            AgentCard card = A2A.getAgentCard(url, path, HEADERS);
            for (var binding : List.of(TransportProtocol.JSONRPC, TransportProtocol.HTTP_JSON)) {
                Client plain = connect(card, binding, false);
                Client streaming = connect(card, binding, true);
                var received = arguments[0].equals("call") ? call(plain, streaming) : cancel(plain);
                System.out.println(new Gson().toJson(received));
            }
        }
    }

    static Client connect(AgentCard card, TransportProtocol binding, boolean streams) throws Exception {
        var config = ClientConfig.builder().setStreaming(streams).build();
        var builder = Client.builder(card).clientConfig(config);
        if (binding == TransportProtocol.JSONRPC) {
            return builder.withTransport(JSONRPCTransport.class, new JSONRPCTransportConfig()).build();
        }
        return builder.withTransport(RestTransport.class, new RestTransportConfig()).build();
    }

    /** Does what the clients in the other languages do. */
    static Map<String, Object> call(Client plain, Client streaming) throws Exception {
        var reply = (MessageEvent) send(plain, message("shout", "tea")).next();
        List<String> stream = spell(plain, streaming);
        Task asking = send(plain, message("plan", "tea")).task();
        Task ended = send(plain, message("plan", "noon").taskId(asking.id())).task();
        var result = ended.artifacts().stream().flatMap(artifact -> artifact.parts().stream()).toList();
        return Map.of(
            "call", textOf(reply.getMessage().parts()),
            "stream", stream,
            "question", textOf(asking.status().message().parts()),
            "result", textOf(result));
    }

    static List<String> spell(Client plain, Client streaming) throws Exception {
        String key = UUID.randomUUID().toString();
        Events events = send(streaming, message("spell", key));
        var letters = new ArrayList<String>();
        Task task = events.task();
        while (!task.status().state().isFinal()) {
            var event = (TaskUpdateEvent) events.next();
            task = event.getTask();
            if (event.getUpdateEvent() instanceof TaskArtifactUpdateEvent update) {
                String letter = textOf(update.artifact().parts());
                if (!letter.isEmpty()) {
                    letters.add(letter);
                    send(plain, message("acknowledge", key));
                }
            }
        }
        return letters;
    }

    /** Reaches a task by its id. Behind a load balancer, it does so at another gateway. */
    static Map<String, Object> cancel(Client client) throws Exception {
        String id = send(client, message("plan", "tea")).task().id();
        Task before = client.getTask(new TaskQueryParams(id), CONTEXT);
        Task after = client.cancelTask(new TaskIdParams(id), CONTEXT);
        return Map.of("before", before.status().state(), "after", after.status().state());
    }

    static Message.Builder message(String skill, String text) {
        return Message.builder().role(Message.Role.ROLE_USER).parts(new TextPart(text)).metadata(Map.of("skill", skill));
    }

    static Events send(Client client, Message.Builder message) throws Exception {
        var events = new Events();
        client.sendMessage(message.build(), List.of(events), events::fail, CONTEXT);
        return events;
    }

    static String textOf(List<Part<?>> parts) {
        return parts.stream().map(part -> ((TextPart) part).text()).collect(Collectors.joining());
    }

    /** Passes the events and errors of one message from the client's threads to the main thread, in order. */
    static class Events implements BiConsumer<ClientEvent, AgentCard> {
        final BlockingQueue<Object> queue = new LinkedBlockingQueue<>();

        @Override
        public void accept(ClientEvent event, AgentCard card) {
            queue.add(event);
        }

        void fail(Throwable error) {
            queue.add(new Exception("the stream has ended", error));
        }

        ClientEvent next() throws Exception {
            Object next = queue.take();
            if (next instanceof Exception error) {
                throw error;
            }
            return (ClientEvent) next;
        }

        Task task() throws Exception {
            return ((TaskEvent) next()).getTask();
        }
    }
}
