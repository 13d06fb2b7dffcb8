// The names of fields that probably hold secrets. Lists hide those, because they are often on a screen that others see.
import { wordsOf } from "./format.js";

const part = /passw(or)?d|pass ?(phrase|code)|secret|credential|authorization|mnemonic|(token|(pw|pwd|pass)hash)\b|card ?number|session ?id|connection ?string/;
const keyOrCode = /(api|priv|private|access|auth|signing|session|encryption|master|license) ?key|(recovery|backup|reset|verification|security|auth|login) ?code/;
const word = /\b(pass|pwd?|hash(e[sd])?|salt|jwt|bearer|cookie|[th]?otp|pin|cv[cv]|ssn|dsn)\b/;
const unlessCounted = /tokens|cookies|\bsessions?$/;

// looksSecret reports whether the name of a field, such as PasswordHash or api_key, suggests a secret.
export function looksSecret(field, mayBeCount) {
  const words = wordsOf(field);
  return [part, keyOrCode, word].some((pattern) => pattern.test(words)) || (!mayBeCount && unlessCounted.test(words));
}
