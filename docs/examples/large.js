import { randomBytes } from 'node:crypto';
import { connect } from 'flowbus';

const url = process.env.FLOWBUS_URL ?? 'ws://127.0.0.1:8081';
const eye = await connect(url, { agentId: 'eye' });
eye.on('message', (msg) => `${msg.payload.length} bytes of ${msg.encoding}`);

const camera = await connect(url);
const screenshot = randomBytes(2_000_000);
console.log((await camera.request('eye', screenshot)).text());

const diff = '+ one more line\n'.repeat(12_500);
console.log((await camera.request('eye', diff, { compress: true })).text());

await Promise.all([camera.close(), eye.close()]);
