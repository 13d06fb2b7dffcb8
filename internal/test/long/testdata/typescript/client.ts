// This program calls the node whose URL is its argument. TestTypeScriptClient generates api.ts.
import { Ajv2020 } from "ajv/dist/2020.js";
import createClient from "openapi-fetch";
import type { components, paths } from "./api.js";

declare const process: { argv: string[] };

const baseUrl = process.argv[2];
const client = createClient<paths>({ baseUrl });
const params = { query: { key: "AT&T + 50%" } };

function same<T>(got: T | undefined, want: T) {
  if (JSON.stringify(got) !== JSON.stringify(want)) throw new Error(`got ${JSON.stringify(got)}, want ${JSON.stringify(want)}`);
}

// A struct kind, with an idempotency key and a refusal.
for (let attempt = 0; attempt < 2; attempt++) {
  const { data } = await client.POST("/Depot/Scan", { params: { ...params, header: { "Idempotency-Key": "scan-1" } }, body: { To: "Oslo" } });
  same<number>(data, 1);
}
const refused = await client.POST("/Depot/Scan", { params, body: {} });
same<unknown>([refused.error?.code, refused.response.headers.get("Quern-Code")], ["failed_precondition", "NO_ADDRESS"]);

const parcel: components["schemas"]["long.parcelInput"] = {
  To: "Oslo", Declared: true, weight: 1.5, cents: "9007199254740993", photo: "AQI=", sent: "2030-01-02T03:04:05Z", transit: 1e9, size: [1, 2, 3],
  stops: { "-1": "Kiel" }, scanners: ["::1"], serial: 7, extra: [true], inside: [{ next: { To: "Bergen" } }], related: { none: null, one: { To: "Rome" } },
};
const echoed = (await client.POST("/Depot/Echo", { params, body: parcel })).data!;
same<string>(echoed.cents, "9007199254740993");
same<string>(echoed.inside?.[0].next?.To, "Bergen");

// A protobuf kind, whose 64-bit integers are strings.
const balance = await client.POST("/bank.v1.Account/Deposit", { params, body: { cents: 100 } });
same<string>(balance.data?.cents, "100");

// The compiler must reject each of these lines. The function is never called.
export async function mistakes() {
  // @ts-expect-error: the method does not exist
  await client.POST("/Depot/Lose", { params, body: {} });
  // @ts-expect-error: the key is missing
  await client.POST("/Depot/Scan", { body: {} });
  // @ts-expect-error: the field has another type
  await client.POST("/bank.v1.Account/Deposit", { params, body: { cents: true } });
  // @ts-expect-error: a nil slice is null
  echoed.inside.length;
  // @ts-expect-error: the field is not encoded
  echoed.Scratch;
}

// Every request, reply and event must also be valid according to the document's schemas.
const document = await (await fetch(`${baseUrl}/openapi.json`)).json();
const validator = new Ajv2020({ strict: false, validateFormats: false });

function check(schema: object, value: unknown, valid = true) {
  if (validator.validate({ ...schema, components: document.components }, value) !== valid) {
    throw new Error(`${JSON.stringify(value)} is ${valid ? "not " : ""}valid for ${JSON.stringify(schema)}: ${validator.errorsText()}`);
  }
}

const json = "application/json";
const post = (path: string, body: unknown) => fetch(`${baseUrl}${path}?key=k`, { method: "POST", headers: { "Content-Type": json }, body: JSON.stringify(body) });
const requests: Record<string, unknown[]> = {
  "/Depot/Echo": [{}, parcel],
  "/bank.v1.Account/EchoTransaction": [{}, { operations: [{ mapPut: { key: "k", value: "AQI=", ifVersion: 7, ttl: "1.5s" } }] }],
  "/bank.v1.Account/EchoPoint": [{}, { atMs: "-9007199254740993", failed: { LIMIT: 1 }, took: ["1"], median: "NaN" }],
  "/bank.v1.Account/EchoCommand": [{}, { encoding: "ENCODING_JSON" }, { encoding: 77 }],
  "/bank.v1.Account/EchoStruct": [{ list: [null, { a: 1 }] }],
};
const { "/{kind}/{method}": batches, ...single } = document.paths;
for (const [path, item] of Object.entries<any>(single)) {
  if (!item.post) continue;
  const { schema, example } = item.post.requestBody.content[json];
  for (const request of [example, ...(requests[path] ?? [])]) {
    check(schema, request);
    const response = await post(path, request);
    same(response.headers.get("Quern-Reason"), path === "/Depot/Scan" ? "REFUSED" : null);
    check((response.ok ? item.post.responses[200] : document.components.responses.Error).content[json].schema, await response.json());
  }
}
for (const [path, request] of [["/Depot/Echo", { size: [1, 2, 256] }], ["/Depot/Echo", { cents: 1 }], ["/Depot/Echo", { Scratch: "" }], ["/bank.v1.Account/Deposit", { cents: -1 }]] as const) {
  check(document.paths[path].post.requestBody.content[json].schema, request, false);
  same((await post(path, request)).headers.get("Quern-Reason"), "INVALID_FIELD");
}

const batchType = "application/vnd.quern.batch+json";
const calls = [{ key: "k", idempotencyKey: "first", request: parcel }, { key: "k", request: { cents: 1 } }];
check(batches.post.requestBody.content[batchType].schema, calls);
const results = await client.POST("/{kind}/{method}", {
  params: { path: { kind: "Depot", method: "Echo" } }, headers: { "Content-Type": batchType }, body: calls, parseAs: "text",
});
const lines = results.data!.trim().split("\n").sort().map((line) => JSON.parse(line));
for (const line of lines) check(batches.post.responses[200].content["application/x-ndjson"]["x-data-schema"], line);
same(lines.map(({ status }) => status).join(), "200,400");

const stream = (await client.GET("/Depot/scans", { params, headers: { Accept: "text/event-stream" }, parseAs: "stream" })).data!;
const reader = stream.pipeThrough(new TextDecoderStream()).getReader();
let events = "";
while (!/data: .*\n/.test(events)) events += (await reader.read()).value!.toString();
await reader.cancel();
const entry: components["schemas"]["Depot.scans.Entry"] = JSON.parse(/data: (.*)/.exec(events)![1]);
check(document.paths["/Depot/scans"].get.responses[200].content["text/event-stream"]["x-data-schema"], entry);
same(entry.Value.To, "Oslo");
