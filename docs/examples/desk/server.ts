import { readFileSync } from 'node:fs';
import { createServer, type IncomingMessage } from 'node:http';
import type { AddressInfo } from 'node:net';
import { json } from 'node:stream/consumers';
import { connect } from 'flowbus';
import { chat, digest, refund, suggest } from './capabilities.ts';
import { planOf } from './plans.ts';

// Start as many as you like: all share their tasks, and the schedule exists once.
const agent = await connect(process.env.FLOWBUS_URL ?? 'ws://127.0.0.1:8081', { owner: 'web' });
const nightly = { cron: '0 3 * * *', tenant: 'acme', overlap: true, waitForWorker: true };
await agent.schedule('digest', digest, {}, nightly);

// A real server takes the tenant and the user from its sign-in, and not from the path.
function signIn(user: string) {
  const tenant = user === 'ann' ? 'acme' : 'globex';
  // Ids and keys are shared by all tenants.
  const conversation = `${tenant}/${user}`;
  return { ...planOf(tenant), conversation, key: conversation, waitForWorker: true };
}
type User = ReturnType<typeof signIn>;

const turnsOf = ({ conversation, tenant }: User) => agent.turns(chat, conversation, { tenant });

async function history(user: User) {
  return Promise.all(
    (await turnsOf(user)).map(async ({ task, input, result }) => ({
      text: input,
      reply: result,
      link: result === undefined ? await task.share() : null,
    })),
  );
}

// The browser chooses its part of the id, so it can send a message again.
async function send(user: User, { id, text }: { id: string; text: string }, after?: string | null) {
  const task = await agent.task(chat, text, { ...user, id: `${user.conversation}/${id}`, after });
  return { text, link: await task.share() };
}

async function regenerate(user: User, { id }: { id: string }) {
  const [last, before] = (await turnsOf(user)).toReversed();
  return last ? send(user, { id, text: last.input }, before?.id ?? null) : null;
}

// Each keystroke comes here, but only the draft before a pause reaches a worker.
async function draft(user: User, { text, revision }: { text: string; revision: number }) {
  const latest = { key: `${user.key}/draft`, delay: 500, replace: { order: revision } };
  const task = await agent.task(suggest, text, { ...user, ...latest });
  const result = await task.result().catch((error) => (task.replacedBy ? null : Promise.reject(error)));
  return result?.data ?? null;
}

// A real server first checks the provider's signature. The webhook may come before the task waits for it.
function webhook(_: User, { payment, status }: { payment: string; status: string }) {
  // The provider knows no tenant, and its ids are unique.
  return agent.resolve(refund, `payment/${payment}`, status, { allTenants: true });
}

const POSTS = new Map(Object.entries({ chat: send, regenerate, draft, webhook }));

async function serve(request: IncomingMessage, route: string, user: User): Promise<unknown> {
  return request.method === 'POST' ? POSTS.get(route)!(user, (await json(request)) as never) : history(user);
}

const server = createServer((request, response) => {
  const [, route, user = ''] = request.url!.split('/');
  if (!POSTS.has(route)) response.setHeader('content-type', 'text/html').end(readFileSync('page.html'));
  else
    serve(request, route, signIn(user)).then(
      (answer) => response.end(JSON.stringify(answer)),
      (error) => response.writeHead(400).end(error.message),
    );
});
server.listen(Number(process.env.PORT ?? 0), '127.0.0.1', () =>
  console.log(`Open http://127.0.0.1:${(server.address() as AddressInfo).port}/#ann`),
);
