// The bank of TestCompareBank on workerd. Each account is a Durable Object with its own SQLite database.
import { DurableObject } from "cloudflare:workers";

export class Account extends DurableObject {
  balance() {
    return this.ctx.storage.kv.get("cents") ?? 0;
  }

  // Both puts are in one commit, because nothing is awaited between them.
  add(id, cents) {
    const store = this.ctx.storage.kv;
    const earlier = store.get(`result ${id}`);
    if (earlier !== undefined) return earlier;
    const balance = this.balance() + cents;
    if (balance < 0) throw new Error("no funds");
    store.put("cents", balance);
    store.put(`result ${id}`, balance);
    return balance;
  }
}

export default {
  async fetch(request, { ACCOUNTS }) {
    const { pathname, searchParams } = new URL(request.url);
    const id = request.headers.get("Idempotency-Key");
    const body = await request.json();
    switch (pathname) {
      case "/Account/Add":
        return Response.json(await ACCOUNTS.getByName(searchParams.get("key")).add(id, body));
      case "/Account/Balance":
        return Response.json(await ACCOUNTS.getByName(searchParams.get("key")).balance());
      case "/Bank/Transfer": // No transaction spans objects. After a crash, only the caller's retry completes it.
        await ACCOUNTS.getByName(body.From).add(id, -body.Cents);
        return Response.json(await ACCOUNTS.getByName(body.To).add(id, body.Cents));
      default:
        return new Response(null, { status: 404 });
    }
  },
};
