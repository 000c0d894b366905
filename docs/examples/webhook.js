import { connect } from 'flowbus';

const { FLOWBUS_URL = 'ws://127.0.0.1:8081', FLOWBUS_TOKEN: token, WEBHOOK_URL } = process.env;
const bus = await connect(FLOWBUS_URL, { token });
bus.on('error', (error) => console.error(error.message));
await bus.subscribe('_event.**', async (event) => {
  const post = { method: 'POST', headers: { 'content-type': 'application/json' }, body: event.text() };
  const response = await fetch(WEBHOOK_URL, { ...post, signal: AbortSignal.timeout(10_000) });
  if (!response.ok) throw new Error(`The webhook answered ${response.status}.`);
});
