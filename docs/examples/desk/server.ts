import { readFileSync } from 'node:fs';
import { createServer, type IncomingMessage } from 'node:http';
import type { AddressInfo } from 'node:net';
import { json } from 'node:stream/consumers';
import { connect } from 'flowbus';
import { chat, digest } from './capabilities.ts';

// Start as many as you like: all share their tasks, and the schedule exists once.
const agent = await connect(process.env.FLOWBUS_URL ?? 'ws://127.0.0.1:8081', { owner: 'web' });
const tenant = 'acme';
await agent.schedule('digest', digest, {}, { cron: '0 3 * * *', tenant, overlap: true, waitForWorker: true });

// A real server takes the tenant and the user from its sign-in, and not from the path.
async function serve(request: IncomingMessage, user: string): Promise<unknown> {
  // Ids and keys are shared by all tenants, and the browser chooses its part of the id.
  const conversation = `${tenant}/${user}`;
  if (request.method === 'POST') {
    const { id, text } = (await json(request)) as { id: string; text: string };
    const options = {
      id: `${conversation}/${id}`,
      conversation,
      key: conversation,
      tenant,
      budget: { tokens: 20_000 },
      waitForWorker: true,
    };
    return { text, link: await (await agent.task(chat, text, options)).share() };
  }
  const turns = await agent.turns(chat, conversation, { tenant });
  return Promise.all(
    turns.map(async ({ task, input, result }) => ({
      text: input,
      reply: result,
      link: result === undefined ? await task.share() : null,
    })),
  );
}

const server = createServer((request, response) => {
  const [, route, user = ''] = request.url!.split('/');
  if (route !== 'chat') response.setHeader('content-type', 'text/html').end(readFileSync('page.html'));
  else
    serve(request, user).then(
      (answer) => response.end(JSON.stringify(answer)),
      (error) => response.writeHead(400).end(error.message),
    );
});
server.listen(Number(process.env.PORT ?? 0), '127.0.0.1', () =>
  console.log(`Open http://127.0.0.1:${(server.address() as AddressInfo).port}/#ann`),
);
