import { connect } from 'flowbus';

const url = process.env.FLOWBUS_URL ?? 'ws://127.0.0.1:8081';

async function startReviewer(agentId, review) {
  const reviewer = await connect(url, { agentId, capabilities: ['review'] });
  return reviewer.on('message', review);
}
const reviewers = [
  await startReviewer('security', () => 'approve'),
  await startReviewer('tests', () => 'needs tests'),
  await startReviewer('style', () => Promise.reject(new Error('The model is down.'))),
];

const author = await connect(url);
const online = await author.agents({ capability: 'review', online: true });
const names = online.map(({ agentId }) => agentId).sort();
const results = await Promise.allSettled(
  names.map((name) => author.request(name, { change: 17 }, { timeout: 10_000 })),
);
for (const [index, { value, reason }] of results.entries()) {
  console.log(`${names[index]}: ${value?.text() ?? reason.code}`);
}

await Promise.all([author, ...reviewers].map((agent) => agent.close()));
