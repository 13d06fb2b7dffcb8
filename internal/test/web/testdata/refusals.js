// The checks of refusals that have a status, for Node.js. The argument is the URL of a site with tills.
import assert from "node:assert/strict";

for (const module of ["./quern.js", "./released/quern.js"]) {
  const api = (await import(module)).connect(process.argv[2]);
  const failure = (call) => call.then(assert.fail, ({ status, refusal, message, outcome, details }) => [status, refusal, message, outcome, details]);
  const pay = () => failure(api.call("/Till/Pay", "a", 5));
  for (const got of [await pay(), ...(await Promise.all([pay(), pay()])), await failure(api.post("/own", 5))]) {
    assert.deepEqual(got, [402, "NO_CREDIT", "top up", "not_done", { missing: "5" }]);
  }
  assert.deepEqual(await api.attempt("/Till/Peek", "a", {}), { refusal: "NO_SUCH", message: "NO_SUCH", details: {} });
}
