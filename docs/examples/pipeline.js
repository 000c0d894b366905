// A pipeline writes a report. A subtask summarises each page, and a last one makes the headline.
// The parent fails halfway. Its second attempt finds its children again, so no page is summarised twice.
import { setTimeout as sleep } from 'node:timers/promises';
import { connect } from 'flowbus';

const url = process.env.FLOWBUS_URL ?? 'ws://127.0.0.1:8081';

/** Stands in for a model. */
const SKILLS = {
  summarise: (text) => text.slice(0, text.indexOf('.') + 1),
  headline: (text) => text.toUpperCase(),
};
let calls = 0;
function model(skill, text, { signal }) {
  calls++;
  return sleep(20, SKILLS[skill](text), { signal });
}

// In real use, each agent has its own process. Start more of them, and they share the tasks.
const specialist = await connect(url);
for (const skill of Object.keys(SKILLS))
  await specialist.work(skill, (task) => model(skill, task.text(), { signal: task.signal }), { atOnce: 4 });

const editor = await connect(url);
editor.on('error', () => {}); // the asker below prints the failure
await editor.work('report', async (task) => {
  const delegate = async (capability, text, id) => {
    const child = await task.subtask({ capability }, text, { id });
    return (await child.result()).text();
  };
  const { pages } = task.json();
  const summaries = await Promise.all(pages.map((page, n) => delegate('summarise', page, `page-${n}`)));
  task.progress({ summarised: summaries.length });
  if (task.attempt === 1) throw new Error('The archive is down.');
  return delegate('headline', summaries.join(' '), 'headline');
});

const reader = await connect(url);
const pages = [
  'Sales rose. Most of the rise came in spring.',
  'Costs fell. The new warehouse needs less power.',
  'Two shops opened. A third follows next year.',
];
// The deadline also holds for the subtasks, and a cancel would reach them too.
const report = await reader.task({ capability: 'report' }, { pages }, { retry: true, deadline: 60_000 });
for await (const step of report) {
  if (step.kind === 'begin') console.log(`attempt ${step.attempt}`);
  if (step.kind === 'child') console.log(`  subtask ${step.json().id}`);
  if (step.kind === 'progress') console.log(`  ${step.json().summarised} summaries`);
  if (step.kind === 'interrupted') console.log(`  failed: ${step.json().message}`);
}
console.log((await report.result()).text());
console.log(`${calls} calls of the model`);

await Promise.all([reader, editor, specialist].map((agent) => agent.close()));
