// An agent plans a migration, and runs it only after a person has agreed.
// The program prints a command. Run that in another terminal, with yes or no.
import { setTimeout as sleep } from 'node:timers/promises';
import { connect } from 'flowbus';

const url = process.env.FLOWBUS_URL ?? 'ws://127.0.0.1:8081';

/** Stands in for a model. */
async function* model({ table }, { signal }) {
  for (const step of [`Copy ${table} to the archive.`, `Drop ${table}.`])
    yield await sleep(20, `${step}\n`, { signal });
}

async function migrate(task) {
  for await (const text of model(task.json(), { signal: task.signal })) task.write(text);
  const answer = await task.ask('Run this plan?'); // the wait does not count towards the timeout
  if (answer.trim() !== 'yes') return 'Nothing was changed.';
  // The migration goes here. It must be safe to run twice, because a crash starts the handler again.
  return `The table ${task.json().table} is archived.`;
}

// A task that waits for its answer keeps a slot, so this worker has many.
const worker = await connect(url);
await worker.work('migrate', migrate, { atOnce: 100, timeout: 60_000 });

// Without onQuestion, the question stays open until somebody answers or the deadline passes.
const planner = await connect(url);
const task = await planner.task({ capability: 'migrate' }, { table: 'old_orders' }, { deadline: 3_600_000 });
process.once('SIGINT', () => task.cancel());
for await (const step of task) {
  if (step.kind === 'text') process.stdout.write(step.text);
  if (step.kind === 'question') console.log(`${step.text} npx flowbus task answer ${task.address} yes`);
  if (step.kind === 'answer') console.log(`${step.from} has answered ${step.text}.`);
}
console.log(
  await task.result().then(
    (result) => result.text(),
    (error) => error.message,
  ),
);

await Promise.all([planner.close(), worker.close()]);
