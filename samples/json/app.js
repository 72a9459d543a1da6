// Adds up an order that comes as JSON, and answers in JSON.
// With BACKEND in its environment it calls that Service instead, and passes on the response.
import environment from "wasi:cli/environment@0.2.12";
import outgoingHandler from "wasi:http/outgoing-handler@0.2.12";
import types from "wasi:http/types@0.2.12";

const { Fields, IncomingBody, OutgoingBody, OutgoingRequest, OutgoingResponse, ResponseOutparam } = types;

// The most that one blocking write may take.
const CHUNK_BYTES = 4096;

// QuickJS has neither TextEncoder nor TextDecoder.
const encode = (text) => Uint8Array.from(unescape(encodeURIComponent(text)), (char) => char.charCodeAt(0));
const decode = (bytes) => decodeURIComponent(escape(bytes.map((byte) => String.fromCharCode(byte)).join("")));

export const incomingHandler = {
  handle(request, out) {
    const { BACKEND: backend, POD_NAME: pod = "somewhere" } = Object.fromEntries(environment.getEnvironment());
    if (backend) {
      const [status, text] = relay(pod, backend, request.pathWithQuery() ?? "/");
      respond(out, status, "text/plain; charset=utf-8", text);
      return;
    }
    try {
      // A probe asks without an order.
      const { items = [] } = JSON.parse(textOf(request) || "{}");
      const total = items.reduce((sum, { price, count = 1 }) => sum + price * count, 0);
      answer(out, 200, { items: items.length, total });
    } catch (error) {
      answer(out, 400, { error: `not an order: ${error.message}` });
    }
  },
};

function relay(pod, backend, path) {
  try {
    return [200, `${pod} says: ${get(backend, path)}`];
  } catch (error) {
    return [502, `${pod} cannot reach ${backend}: ${error.message}\n`];
  }
}

// Returns the body of a 200 response, or throws.
function get(host, path) {
  const request = new OutgoingRequest(new Fields());
  request.setScheme({ tag: "HTTP" });
  request.setAuthority(host);
  request.setPathWithQuery(path);
  const future = outgoingHandler.handle(request, null);
  const ready = future.subscribe();
  ready.block();
  ready[Symbol.dispose]();
  const { tag, val: response } = future.get().val;
  future[Symbol.dispose]();
  if (tag !== "ok") throw new Error(response.tag);
  try {
    if (response.status() !== 200) throw new Error(`status ${response.status()}`);
    return textOf(response);
  } finally {
    response[Symbol.dispose]();
  }
}

function textOf(message) {
  const body = message.consume();
  const stream = body.stream();
  const bytes = [];
  try {
    for (;;) bytes.push(...stream.blockingRead(4096n));
  } catch (error) {
    // The stream ends by an error that says so.
    if (error.payload?.tag !== "closed") throw error;
  } finally {
    stream[Symbol.dispose]();
    IncomingBody.finish(body);
  }
  return decode(bytes);
}

function answer(out, status, value) {
  respond(out, status, "application/json", `${JSON.stringify(value)}\n`);
}

function respond(out, status, type, text) {
  const response = new OutgoingResponse(Fields.fromList([["content-type", encode(type)]]));
  response.setStatusCode(status);
  const body = response.body();
  ResponseOutparam.set(out, { tag: "ok", val: response });
  const stream = body.write();
  const bytes = encode(text);
  for (let start = 0; start < bytes.length; start += CHUNK_BYTES) {
    stream.blockingWriteAndFlush(bytes.slice(start, start + CHUNK_BYTES));
  }
  stream[Symbol.dispose]();
  OutgoingBody.finish(body, null);
}
