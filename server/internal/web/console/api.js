// The requests that the console sends to its node. The token is kept in this tab and sent as a
// header, so a request from another page cannot carry it. Every request fails with a QuernError.
import { QuernError, connect } from "../quern.js";

const tokenName = "quern-token";
const timeout = 15000; // milliseconds

// @ts-expect-error The declarations hide the constructor from applications.
const errorOf = (body, status = 0) => new QuernError(body, status);

export const signedIn = () => sessionStorage.getItem(tokenName) !== null;

export const signOut = () => sessionStorage.removeItem(tokenName);

// signIn keeps a token unless it is wrong, and reports whether it has kept it. A node without an access file cannot tell.
export async function signIn(token) {
  if (!/^[ -~]+$/.test(token)) return false; // a header cannot carry it
  const isValid = await read("../quern.v1.KindService/List", {}, { token }).then(({ caller }) => !caller || Boolean(caller.user), (error) => {
    if (!isDenied(error)) throw error;
    return error.status === 403; // the user has no rights
  });
  if (isValid) sessionStorage.setItem(tokenName, token);
  return isValid;
}

export const isDenied = (error) => error?.reason !== "REFUSED" && [401, 403].includes(error?.status);

// isOutage reports whether an error says nothing about the data, because the node or its store is away or too busy.
export const isOutage = ({ status, reason }) =>
  status === 0 || (reason ? [429, 503, 504].includes(status) && !["REFUSED", "INDEX_NOT_READY"].includes(reason) : status >= 500);

// failed turns the error of one of a view's requests into a value, so that the view can show the results of the others.
/** @returns {{ error: any, [field: string]: any }} */
export function failed(error) {
  if (isOutage(error)) throw error;
  return { error };
}

// exact parses a grain's JSON so that JSON.stringify preserves every digit of large numbers. It
// throws if the browser cannot do that.
export const exact = (text) => JSON.parse(text, (_, value, context) => {
  if (typeof value !== "number" || Math.abs(value) <= Number.MAX_SAFE_INTEGER) return value;
  if (!JSON.rawJSON) throw errorOf({ message: "This browser rounds large numbers: use quern grain instead." }, 400);
  return JSON.rawJSON(context.source);
});

const loginOf = (token = sessionStorage.getItem(tokenName)) => (token ? { Authorization: `Bearer ${token}` } : {});

// read sends every read. It makes one attempt, so that a page learns of an outage at once. A signal replaces the timeout.
/** @type {(path: string, request?: any, options?: { signal?: AbortSignal, parse?: (text: string) => any, token?: string }) => Promise<any>} */
async function read(path, request, { signal = AbortSignal.timeout(timeout), parse = JSON.parse, token } = {}) {
  const headers = { ...loginOf(token), "Content-Type": "application/json" };
  let response, text;
  try {
    response = await fetch(path, { method: request === undefined ? "GET" : "POST", headers, body: JSON.stringify(request), signal });
    text = await response.text();
    if (response.ok) return parse(text);
  } catch (error) {
    throw error instanceof QuernError ? error : errorOf({ message: `no usable response: ${error.message}` });
  }
  const type = response.headers.get("Content-Type") ?? ""; // a proxy may have responded
  const body = type.startsWith("application/json") ? JSON.parse(text) : type.startsWith("text/plain") && text && { message: text.trim() };
  throw errorOf({ message: `the response has the status ${response.status}`, ...body }, response.status);
}

export const activity = () => read("activity");

// call calls an API method that reads, such as KeyService/List.
export const call = (method, request, signal) => read(`../quern.v1.${method}`, request, { signal });

// grain calls a read method of a grain of a user-defined kind.
export const grain = (kind, method, key, request = {}) =>
  read(`../${encodeURIComponent(kind)}/${encodeURIComponent(method)}?${new URLSearchParams({ key })}`, request, { parse: exact });

// Writes go through the client, which retries them, and says whether a failed one may have been applied.
const client = () => connect(undefined, { headers: loginOf(), parse: exact, timeout });

// A write is plain data, so that a tab can keep it. apiWrite is the call of an API method, such as CounterService/Add.
export const apiWrite = (method, request) => ({ method, request });

// grainWrite is the call of any method of a grain of a user-defined kind.
export const grainWrite = (kind, method, key, request) => ({ kind, method, key, request });

// post sends a write, and returns its reply. It needs no idempotency key if the write is safe to repeat.
/** @type {(write: { kind?: string, method: string, key?: string, request?: any }, idempotencyKey?: string) => Promise<any>} */
export const post = ({ kind, method, key, request }, idempotencyKey) => (kind === undefined ?
  client().post(`./quern.v1.${method}`, { ...request, idempotencyKey }) : client().call(`/${kind}/${method}`, key, request, { idempotencyKey }));
