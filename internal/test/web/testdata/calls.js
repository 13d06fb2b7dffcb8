// The checks of the module's calls. Each replaces the network, and returns what has happened.
import { QuernError, connect } from "/api/quern.js";

let sent, responses;
globalThis.fetch = async (url, { headers, body }) => {
  sent.push({ query: new URL(url).searchParams, headers: new Headers(headers), body });
  return (responses.shift() ?? (() => new Response("1")))();
};

const headers = {};
const api = connect("/api", { headers });
const lost = () => Promise.reject(new TypeError("the reply was lost"));
const text = (body, status = 200) => () => new Response(body, { status });
const redirected = (url, body, status = 200) => () => Object.defineProperties(new Response(body, { status }), { redirected: { value: true }, url: { value: url } });
const refusal = (outcome) => text(JSON.stringify({ reason: "REFUSED", refusal: "NO", message: "", outcome, retry: false }), 400);
const set = (request, options) => api.call("/Item/Set", "a", request, options);

const checks = [
  ...[NaN, Infinity, { Price: NaN }, [1, undefined], { At: new Date("never") }, new Map([[1, 2]]), { ID: 235191684988928001 }].flatMap((request) => [
    [() => set(request), [], "TypeError 0"],
    [() => api.watch("/Item/Get", "a", request, () => {})(), [], "TypeError 0"],
  ]),
  ...[undefined, null, {}, [], NaN, true, () => {}, Promise.resolve("a"), 2 ** 60, "\ud83d", new Date("never"), Object(NaN)].flatMap((key) => [
    [() => api.call("/Item/Set", key, 1), [], "TypeError 0"],
    [() => api.watch("/Item/Get", key, {}, () => {})(), [], "TypeError 0"],
    [() => api.follow("/Item/log", key, () => {})(), [], "TypeError 0"],
  ]),
  ...[null, "", " ", {}].map((idempotencyKey) => [() => set(1, { idempotencyKey }), [], "TypeError 0"]),
  ...[7, 7n, "7", { toString: () => "7" }].map((key) => [() => api.call("/Item/Set", key, 1).then(() => sent[0].query.get("key")), [], "7 1"]),
  [async () => {
    const before = Date.now();
    await set(1);
    const time = parseInt(sent[0].headers.get("Idempotency-Key").slice(0, 12), 16);
    return before <= time && time <= Date.now();
  }, [], "true 1"],
  [() => set(undefined).then(() => sent[0].body), [], "{} 1"],
  [() => api.call("/Item/Set", "a").then(() => sent[0].body), [], "undefined 1"],
  [() => api.post("/buy").then(() => sent[0].body), [], "undefined 1"],
  [() => set(200 * 86_400e9).then(() => sent[0].body), [], "17280000000000000 1"],
  [async () => (await set(1)) / 86_400e9, [text("17280000000000000")], "200 1"],
  [async () => typeof (await set(1)), [text("17280000000000001")], "bigint 1"],
  [() => api.call("/Item/Set", 1728e13, 1).then(() => sent[0].query.get("key")), [], "17280000000000000 1"],
  [() => set({ Note: undefined, At: null, Mass: 1e30 }).then(() => sent[0].body), [], `{"At":null,"Mass":1e+30} 1`],
  ...[`{"ID":235191684988928001,"Text":"\\" 235191684988928001","N":[-9223372036854775808,18446744073709551615,0.1234567890123456,1]}`].map((body) =>
    [async () => (await set(await set(1)), sent[1].body), [text(body)], `${body} 2`]),
  [async () => String(await set(1)), [text("123456789012345678901234")], "123456789012345678901234 1"],
  [async () => typeof (await set(1)), [text("123456789012345680000")], "number 1"], // a float64 of Go
  [async () => typeof (await set(1)), [text("9007199254740991")], "number 1"],

  [() => set(1), [text("down", 521), text("down", 530)], "1 3"],
  [async () => {
    const began = performance.now();
    await set(1);
    return performance.now() - began >= 1000;
  }, [() => new Response("busy", { status: 429, headers: { "Retry-After": "1" } })], "true 2"],
  [() => set(1), [text("broken", 500)], "unknown 1"],
  [() => set(1), [text("<h1>Welcome to the hotel</h1>")], "unknown 1"],
  [() => set(1), [text("")], "unknown 1"],
  ...["<form>", "{}", ""].map((body) => [() => api.post("/buy"), [redirected("https://login.example/in?next=/buy", body)], "unknown 1"]),
  [() => set(1), [redirected("https://login.example/in", "not found", 404)], "unknown 1"],
  [() => api.post("/buy"), [redirected("https://www.example/buy/", "2")], "2 1"],
  [() => api.post("/buy"), [text("")], "undefined 1"],

  [() => set(1), [lost, refusal("not_done")], "not_done 2"],
  [() => api.post("/buy"), [refusal("not_done")], "not_done 1"],
  [() => api.post("/buy"), [refusal("unknown")], "unknown 1"],
  [() => api.post("/buy"), [lost, refusal("not_done")], "unknown 2"],
  [() => set(1).catch((error) => error.message), [refusal("not_done")], "NO 1"],
  [async () => {
    headers.Authorization = "ann";
    const call = set(1);
    headers.Authorization = "bob";
    await call;
    return sent.map((request) => request.headers.get("Authorization"));
  }, [lost], "ann,ann 2"],
  [async () => {
    await connect("/api", { headers: new Headers({ Authorization: "ann" }) }).post("/buy");
    return sent[0].headers.get("Authorization");
  }, [], "ann 1"],
];

// run returns the failed checks. A result consists of the value or the error, and the number of requests.
export async function run() {
  const failed = [];
  for (const [i, [check, script, want]] of checks.entries()) {
    sent = [];
    responses = script;
    const result = await Promise.resolve().then(check).catch((error) => (error instanceof QuernError ? error.outcome : error.name));
    const got = `${result} ${sent.length}`;
    if (got !== want) failed.push(`check ${i}, ${check}: got ${got}, want ${want}`);
  }
  return failed.join("\n");
}
