// Compares the CPU time that a call costs Node.js with and without batches. The arguments are a site's URL and
// the file for the times.
import { writeFileSync } from "node:fs";
import { connect } from "./quern.js";

const [url, output] = process.argv.slice(2);

// measure returns the microseconds for each call of 64 callers.
async function measure(batch, calls) {
  const api = connect(url, { batch });
  const before = process.cpuUsage();
  let remaining = calls;
  await Promise.all(Array.from({ length: 64 }, async () => {
    while (remaining-- > 0) await api.call("/Board/Add", `board${remaining % 1000}`, { By: 1 });
  }));
  const { user, system } = process.cpuUsage(before);
  return (user + system) / calls;
}

const pairs = [];
for (let i = 0; i < 4; i++) pairs.push({ Alone: await measure(false, 1280), Batched: await measure(true, 8000) });
writeFileSync(output, JSON.stringify(pairs.slice(1))); // the first pair includes the compilation
