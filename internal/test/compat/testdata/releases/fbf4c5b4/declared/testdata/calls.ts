// This program sends typed requests, which the node must accept. It saves each reply as a literal in replies.ts,
// in which the compiler finds any member that is missing, undeclared or of another type.
import type { ParcelInput, components, paths } from "./api.js";
import { connect } from "./quern.js";

declare const process: { argv: string[]; getBuiltinModule(name: string): any };

const api = connect<paths, components>(process.argv[2]);
const lines = ['import type { components, paths } from "./api.js";', 'import type { ReplyOf } from "./quern.js";'];
const record = (type: string, value: unknown) => lines.push(`export const value${lines.length}: ${type} = ${JSON.stringify(value)};`);

const call: typeof api.call = async (method, key, request) => {
  const reply = await api.call(method, key, request);
  record(`ReplyOf<paths["${method}"]>`, reply);
  return reply;
};

const time = "2030-01-01T00:00:00Z";
const least: ParcelInput = {
  To: "", Stage: "", Speed: 0, Times: null, "weight-kg": 0, cents: "0", Photo: null, Seen: time,
  Transit: 0, Size: [0, 0, 0], Stops: null, Extra: null, Inside: null,
};
const most: Required<ParcelInput> = {
  To: "Oslo", Code: "A1", Stage: "shipped", Earlier: "packed", Speed: 1, Times: { packed: time }, "weight-kg": 1.5, cents: "12",
  Insured: "true", Photo: "AQI=", Sent: time, Seen: time, Transit: "1h", Size: [1, 2, 3], Stops: { 1: "Kiel" },
  Scanners: ["127.0.0.1"], Serial: 7n, Price: 2.5, Extra: { any: [1] }, Inside: [least, null], Next: least,
};
for (const parcel of [{} as ParcelInput, least, most]) {
  await call("/Depot/Echo", "a", await call("/Depot/Echo", "a", parcel)); // a reply is a valid request
}

await call("/Account/Look", "ann", {});
await call("/Account/Deposit", "ann", 100n);
await call("/Account/Tag", "ann", { tag: ["a"], none: null });
await call("/Account/Pay", "ann", { To: "bob", Cents: 5 });
await call("/books.Ledger/Echo", "a", ["ANY"]);
const { refusal } = await api.attempt("/Account/Pay", "ann", { To: "bob", Cents: 500 });
if (refusal !== "NO_FUNDS") throw new Error(`got the refusal ${refusal}`);
await new Promise((done) => {
  const stop = api.follow("/Account/payments", "ann", (entry) => {
    record('components["schemas"]["Account.payments.Entry"]', entry);
    done(stop());
  });
});

await call("/Loan/Status", "ann", {});
await call("/Loan/Start", "ann", 100);
await call("/Loan/Approve", "ann", "clerk");
await call("/Loan/Abort", "ann", "enough");
await call("/Loan/Status", "ann", {});
await call("/Loan/History", "ann", "");

await call("/Ratings/Add", "q", { Request: "clerk", ID: "1", IfTaken: "replace" });
await call("/Ratings/SetLimit", "q", { Limit: { Starts: 10, Per: "1s" } });
await call("/Ratings/Describe", "q", {});
await call("/Ratings/Pending", "q", "");
const [{ Token }] = (await call("/Ratings/Take", "q", { Max: 1, Wait: "10s" }))!;
await call("/Ratings/Extend", "q", Token);
await call("/Ratings/Finish", "q", { Token, Fault: { Refusal: "NO" } });
await call("/Ratings/Dead", "q", "");

process.getBuiltinModule("fs").writeFileSync("replies.ts", lines.join("\n"));
