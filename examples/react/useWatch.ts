// Copy this React hook into the directory of your generated api.ts; see docs/guide/web.md.
import { useEffect, useState } from "react";
import type { components, paths } from "./api.js";
import { type QuernError, type Read, type ReplyOf, type RequestOf, connect } from "./quern.js";

export const api = connect<paths, components>("/api");

/** Returns the current reply of a read method, or its current error. At first, it has neither. */
export function useWatch<M extends Read<paths>>(method: M, key: string, request: RequestOf<paths[M]>) {
  type Result = { reply?: ReplyOf<paths[M]>; error?: QuernError };
  // The request may be a new object in each render, so its JSON identifies the watch.
  const id = JSON.stringify([method, key, request], (_, value) => (typeof value === "bigint" ? `${value}n` : value));
  const [last, setLast] = useState<{ id: string; result: Result }>();
  useEffect(() => {
    const show = (result: Result) => setLast({ id, result });
    return api.watch(method, key, request, (reply) => show({ reply }), { onError: (error) => show({ error }) });
  }, [id]);
  const result: Result = last?.id === id ? last.result : {};
  return result;
}
