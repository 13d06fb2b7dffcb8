// This file compiles only if the generated types agree with the node's OpenAPI document, and reject mistakes.
import type { Parcel, ParcelInput, paths } from "./api.js";
import type { paths as served } from "./openapi.js";
import type { Read, ReplyOf } from "./quern.js";
import { api, useWatch } from "./useWatch.js";

type None<T extends never> = T;
type Difference<A, B> = Exclude<A, B> | Exclude<B, A>;
type Declared<Path> = Exclude<Path, `/quern.v1.${string}` | `${string}/workflow_${string}` | `${string}{${string}` | "/Loan/Sign">;
type Rounded<T> = T extends bigint ? number : T extends object ? { [K in keyof T]: Rounded<T[K]> } : T; // OpenAPI has no bigint
type Names<R> = [R] extends [never] ? string : R extends { content: { "application/json": { refusal?: infer Name } } } ? Name : never;
type Refusals<P> = P extends { post: { responses: infer R } } ? Names<R[Exclude<keyof R, 200 | "default">]> : never;

export type Checks = [
  None<Difference<keyof paths, Declared<keyof served>>>,
  None<Difference<Read<paths>, Declared<Read<served>>>>,
  None<{ [M in keyof paths]: Rounded<ReplyOf<paths[M]>> extends ReplyOf<served[M]> ? never : M }[keyof paths]>,
  // If this fails for a workflow or a queue, update refusalsOfBuiltIn in the generator.
  None<{ [M in keyof paths]: Difference<Refusals<paths[M]>, Refusals<served[M]>> extends never ? never : M }[keyof paths]>,
  None<Difference<keyof Parcel, keyof ReplyOf<served["/Depot/Echo"]>>>,
  None<Difference<Parcel["Stage"], "packed" | "shipped" | "">>,
  None<Difference<Parcel["Earlier"], "packed" | "shipped" | undefined>>,
];

export async function mistakes(parcel: ParcelInput) {
  // @ts-expect-error: a required field is missing
  await api.call("/Account/Pay", "a", { To: "bob" });
  // @ts-expect-error: the method takes no request
  await api.call("/Account/Close", "a", { Now: true });
  // @ts-expect-error: no constant has this value
  await api.call("/Depot/Echo", "a", { ...parcel, Stage: "lost" });
  // @ts-expect-error: no constant has this number
  await api.call("/Depot/Echo", "a", { ...parcel, Speed: 2 });
  // @ts-expect-error: the method is internal
  await api.call("/books.Ledger/Count", "a", 1);
  // @ts-expect-error: the method has no such refusal
  (await api.attempt("/Account/Deposit", "a", 1)).refusal === "NO_FUNDS";
  // @ts-expect-error: a slice may be null
  (await api.call("/Account/Look", "a", {})).Tags.length;
  // @ts-expect-error: an entry has no such field
  api.follow("/Account/payments", "a", ({ Value }) => Value.Local);
  // @ts-expect-error: a write cannot be watched
  useWatch("/Account/Deposit", "a", 1);
  // @ts-expect-error: the reply is a number
  useWatch("/Account/Balance", "a", {}).reply?.length;
  return useWatch("/Account/PaidTo", "a", "bob").reply satisfies number | undefined;
}
