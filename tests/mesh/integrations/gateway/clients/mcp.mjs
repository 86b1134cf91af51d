// The official MCP client. The first argument is its major version, or "2-legacy" for version 2 without negotiation.
import { randomUUID } from "node:crypto";

const [version, ...urls] = process.argv.slice(2);
const isOld = version === "1";
const modules = isOld ? ["sdk/client/index.js", "sdk/client/streamableHttp.js", "sdk/types.js"] : ["client"];
const { Client, StreamableHTTPClientTransport, ElicitRequestSchema } = Object.assign(
  {},
  ...(await Promise.all(modules.map((each) => import(`@modelcontextprotocol/${each}`)))),
);

for (const url of urls) {
  const negotiation = version === "2" ? { versionNegotiation: { mode: "auto" } } : {};
  const client = new Client({ name: "test", version }, { capabilities: { elicitation: {} }, ...negotiation });
  let form = null;
  client.setRequestHandler(isOld ? ElicitRequestSchema : "elicitation/create", async ({ params }) => {
    form = params.message;
    return { action: "accept", content: { answer: "noon" } };
  });
  const requestInit = { headers: { Authorization: `Bearer ${process.env.TOKEN}` } };
  await client.connect(new StreamableHTTPClientTransport(new URL(url), { requestInit }));
  await client.listTools(); // the client checks results against these schemas

  async function run(name, args, options) {
    const params = { name, arguments: args };
    const { isError, content } = await (isOld ? client.callTool(params, undefined, options) : client.callTool(params, options));
    if (isError) throw new Error(content[0].text);
    return content[0].text;
  }

  const call = await run("shout", { text: "tea" });

  const [key, stream, acknowledged] = [randomUUID(), [], []];
  const onprogress = ({ message }) => {
    if (!message) return; // a heartbeat
    stream.push(message);
    acknowledged.push(run("acknowledge", { key }));
  };
  await run("spell", { key }, { onprogress });
  await Promise.all(acknowledged);

  let result = await run("plan", { text: "tea" });
  let question = form;
  if (form === null) {
    // Do what a model would do.
    const [, asked, tool, args] = result.match(/asks: (.*)\n.* call (\w+) with (.*)/);
    [question, result] = [asked, await run(tool, { ...JSON.parse(args), answer: "noon" })];
  }

  const cancelled = [];
  for (const tool of ["hang", "hang_in_step"]) {
    const [key, stop] = [randomUUID(), new AbortController()];
    await new Promise((onprogress, reject) => run(tool, { key }, { signal: stop.signal, onprogress }).catch(reject));
    // A load balancer alternates, so after two requests it sends the cancel to the gateway that lacks the call.
    await run("began", { key });
    await run("began", { key });
    stop.abort();
    cancelled.push(await run("ended", { key }));
  }
  console.log(JSON.stringify({ cancelled, call, stream, question, result, has_form: form !== null }));
  await client.close();
}
