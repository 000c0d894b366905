import { setTimeout as sleep } from 'node:timers/promises';
import { connect } from 'flowbus';

const url = process.env.FLOWBUS_URL ?? 'ws://127.0.0.1:8081';

async function startWorker() {
  const worker = await connect(url, { maxInFlight: 1 }); // one job at a time
  const scan = async (msg) => {
    await sleep(20); // the real work goes here
    worker.publish('scan.done', msg.json());
  };
  await worker.subscribe('scan.todo', scan, { group: 'scanners' });
  return worker;
}
const workers = [await startWorker(), await startWorker()];

const planner = await connect(url);
const pages = [1, 2, 3, 4, 5, 6];
const done = new Set(); // a set, because a job may run twice
await planner.subscribe('scan.done', (msg) => done.add(msg.json().page));
for (const page of pages) await planner.publish('scan.todo', { page }, { assured: true });

while (done.size < pages.length) await sleep(10);
console.log('scanned pages', ...[...done].sort());

for (const agent of [...workers, planner]) {
  await agent.drain(); // sends the last acks
  await agent.close();
}
