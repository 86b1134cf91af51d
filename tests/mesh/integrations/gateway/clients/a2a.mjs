// The client of @a2a-js/sdk. The first argument is its alias in package.json.
import { randomUUID } from "node:crypto";

const [sdk, ...urls] = process.argv.slice(2);
const { ClientFactory, DefaultAgentCardResolver, JsonRpcTransportFactory, RestTransportFactory } = await import(`${sdk}/client`);
const { Message, StreamResponse } = await import(sdk);

// The two versions differ in the form of a message and of an event.
const { message, plain } = {
  "a2a-0.3": {
    message: (text, fields) => ({ kind: "message", role: "user", parts: [{ kind: "text", text }], ...fields }),
    plain: (event) => event,
  },
  "a2a-1": {
    message: (text, fields) => Message.fromJSON({ role: "ROLE_USER", parts: [{ text }], ...fields }),
    plain: (event) => Object.values(StreamResponse.toJSON(event))[0],
  },
}[sdk];

const request = (skill, text, taskId) => ({ message: message(text, { messageId: randomUUID(), taskId, metadata: { skill } }) });
const textOf = (holder) => holder.parts.map((part) => part.text ?? part.content.value).join("");

function fetchImpl(url, options = {}) {
  const headers = new Headers(options.headers);
  headers.set("Authorization", `Bearer ${process.env.TOKEN}`);
  return fetch(url, { ...options, headers });
}

for (const url of urls) {
  for (const Transport of [JsonRpcTransportFactory, RestTransportFactory]) {
    const factory = new ClientFactory({
      transports: [new Transport({ fetchImpl })],
      cardResolver: new DefaultAgentCardResolver({ fetchImpl }),
    });
    const client = await factory.createFromUrl(url);
    const call = textOf(await client.sendMessage(request("shout", "tea")));

    const [key, stream] = [randomUUID(), []];
    for await (const event of client.sendMessageStream(request("spell", key))) {
      const { artifact } = plain(event);
      if (artifact && textOf(artifact)) {
        stream.push(textOf(artifact));
        await client.sendMessage(request("acknowledge", key));
      }
    }

    const asking = await client.sendMessage(request("plan", "tea"));
    const ended = await client.sendMessage(request("plan", "noon", asking.id));
    const [question, result] = [textOf(asking.status.message), ended.artifacts.map(textOf).join("")];
    console.log(JSON.stringify({ call, stream, question, result }));
  }
}
