// Prints labels. Run it as: node worker.ts http://localhost:7412
declare const process: { argv: string[] };
type Lease = { Token: string; ID: string; Request: string };

// Repeats a call, under one idempotency key, until its outcome is known.
async function call(method: string, request: object): Promise<any> {
  const headers = { "Content-Type": "application/json", "Idempotency-Key": `${Date.now()}-${crypto.randomUUID()}` };
  const body = new Blob([JSON.stringify(request)]);
  if (body.size > 1_000_000) throw new Error("the result is too large"); // the node might close the connection before it answers
  for (;;) {
    const options = { method: "POST", headers, body, signal: AbortSignal.timeout(40_000) };
    const reply = await fetch(`${process.argv[2]}/Labels/${method}?key=main`, options)
      .then(async (response) => ({ response, text: await response.text() }))
      .catch((error) => console.error(String(error)));
    if (reply?.response.ok) return JSON.parse(reply.text);
    if (reply?.response.headers.get("Quern-Code") === "LEASE_LOST") return; // the job has gone to another attempt
    if (reply && reply.response.status < 500 && reply.response.status !== 429) throw new Error(reply.text);
    await new Promise((resolve) => setTimeout(resolve, 1000));
  }
}

async function render(address: string, _idempotencyKey: string): Promise<string> {
  if (!address) throw new Error("the address is empty");
  return address.toUpperCase();
}

for (;;) {
  for (const job of (await call("Take", { Max: 1, Wait: "30s" })) as Lease[]) {
    try {
      await call("Finish", { Token: job.Token, Reply: await render(job.Request, job.ID) });
    } catch (error) { // also if the node has rejected the result
      await call("Finish", { Token: job.Token, Fault: { Message: [...String(error)].slice(0, 1000).join("") } });
    }
  }
}

export {};
