// This file compiles only if the type of a refusal has the names under all statuses.
import { connect } from "./quern.js";

type Body<T> = { content: { "application/json": T } };
type Post<Refusals> = {
  post: {
    parameters: { query: { key: string } };
    requestBody: Body<number>;
    responses: { 200: Body<number>; default: Body<{ refusal?: string }> } & Refusals;
  };
};
type Paths = {
  "/Till/Pay": Post<{ 400: Body<{ refusal?: "TOO_MANY" }>; 402: Body<{ refusal?: "NO_CREDIT" }> }>;
  "/Till/Peek": Post<{ 404: Body<{ refusal?: "NO_SUCH" }> }>;
  "/Till/Open": Post<{}>;
};
type Same<A, B> = [A, B] extends [B, A] ? true : false;

const api = connect<Paths>();
const pay = await api.attempt("/Till/Pay", "a", 1);
const peek = await api.attempt("/Till/Peek", "a", 1);
const open = await api.attempt("/Till/Open", "a", 1);

export const checks: [
  Same<typeof pay.refusal, "TOO_MANY" | "NO_CREDIT" | undefined>,
  Same<typeof peek.refusal, "NO_SUCH" | undefined>,
  Same<typeof open.refusal, string | undefined>,
] = [true, true, true];
