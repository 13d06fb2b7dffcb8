// Who the user is, and what the user may do. The node enforces the rights; the views only avoid offering what it would deny.
import { signIn } from "./api.js";
import { ask } from "./dom.js";

// caller is the node's description of the user. It is undefined if the node has no access file.
let caller;

export const setCaller = (described) => (caller = described);

export const isRestricted = () => Boolean(caller?.enforced);

export const mayOperate = () => !isRestricted() || caller.rights.includes("operate");

export const mayReadAll = () => !isRestricted() || caller.rights.some((right) => ["read *", "write *"].includes(right));

// scopes returns the keys of a kind that the user may read or write. If a scope has the field all, its key is a prefix.
export function scopes(verb, kind) {
  if (!isRestricted()) return [{ key: "", all: true }];
  return caller.rights.flatMap((right) => {
    const [, given, text, star] = right.match(/^(read|write) (.*?)(\*?)$/s) ?? [];
    if (given !== verb && given !== "write") return [];
    if (star && kind.startsWith(text)) return { key: "", all: true };
    return text.startsWith(`${kind} `) ? { key: text.slice(kind.length + 1), all: star !== "" } : [];
  });
}

export const covers = (scope, key) => (scope.all ? key.startsWith(scope.key) : key === scope.key);

export const may = (verb, kind, key) => scopes(verb, kind).some((scope) => covers(scope, key));

// events has the event "change" after the user has signed in.
export const events = new EventTarget();

// askForToken asks until the user enters a valid token or gives up.
export async function askForToken() {
  for (let explanation = "The token is kept only in this tab, until you close it."; ; ) {
    const fields = await ask("Sign in", explanation, "Sign in", [{ label: "Token ", type: "password", autocomplete: "off" }]);
    if (!fields) return;
    try {
      if (await signIn(fields[0].trim())) break;
      explanation = "That token is wrong, or has expired. Check that you have copied all of it.";
    } catch (error) {
      explanation = `The node could not check the token (${error.message}). Try again.`;
    }
  }
  events.dispatchEvent(new Event("change"));
}
