/**
 * A process that holds workers. Each is an agent that counts the words it is sent, and publishes its status.
 */
import { type Agent, connect, type Message } from '../../lib/client/index.js';
import { CAPABILITY, COORDINATOR, PIECE_HEADER } from './coordinator.js';
import { countWords, toPayload } from './count.js';
import { type Answer, GROUP, PIECES } from './crash.js';
import { type Status, statusTopic } from './monitor.js';

/** The options of the process, passed as JSON in its first argument. */
export interface Crew {
  url: string;
  workers: string[];
  /** The workers that take pieces and never answer. */
  stuck: string[];
  /** The first worker to get this piece stops and reports it, so that the demo can kill the process. */
  fatalPiece: number;
}

/** Sent over the IPC channel once, when the workers have connected or failed to. */
export interface CrewReport {
  failure: string | null;
}

/** Sent over the IPC channel when a worker is in the middle of the fatal piece. */
export interface FatalReport {
  atFatalPiece: string;
}

const agents: Agent[] = [];

function turn(): Promise<void> {
  return new Promise((resolve) => setImmediate(resolve));
}

async function employ({ url, fatalPiece }: Crew, agentId: string, stuck: boolean): Promise<void> {
  const agent = await connect(url, {
    agentId,
    agentType: 'worker',
    capabilities: [CAPABILITY],
    metadata: { process: process.pid },
  });
  agents.push(agent);
  const topic = statusTopic(agentId);
  let done = 0;
  const tell = (state: Status['state']): void => {
    agent.publish(topic, { state, done } satisfies Status);
  };
  const work = async (message: Message): Promise<object> => {
    tell('working');
    // Messages of one cycle travel together. Without this pause, both states would arrive at once.
    await turn();
    const count = countWords(message.text());
    done++;
    tell('idle');
    return toPayload(count);
  };
  agent.on('message', stuck ? () => tell('working') : work);
  if (stuck) return;
  const workOnStored = async (message: Message): Promise<void> => {
    const piece = Number(message.headers[PIECE_HEADER]);
    const { redelivered } = message;
    if (piece === fatalPiece && redelivered === 0) {
      process.send?.({ atFatalPiece: agentId } satisfies FatalReport);
      await new Promise(() => {});
    }
    const count = toPayload(countWords(message.text()));
    const answer: Answer = { piece, worker: agentId, redelivered, count };
    // The piece is acked only after the coordinator's mailbox has stored the answer.
    await agent.send(COORDINATOR, answer, { assured: true });
  };
  await agent.subscribe(PIECES, workOnStored, { group: GROUP, prefetch: 1 });
}

async function main(crew: Crew): Promise<void> {
  await Promise.all(crew.workers.map((agentId) => employ(crew, agentId, crew.stuck.includes(agentId))));
}

function report(failure: string | null): void {
  if (process.connected) process.send?.({ failure } satisfies CrewReport);
}

async function leave(): Promise<void> {
  await Promise.all(agents.map((agent) => agent.close()));
  process.exit();
}

// Leave when the parent is gone or asks for it. Ctrl-C reaches every process, and only the parent acts on it.
process.once('disconnect', () => void leave());
process.once('SIGTERM', () => void leave());
process.on('SIGINT', () => {});

main(JSON.parse(process.argv[2]) as Crew).then(
  () => report(null),
  (error: unknown) => report(error instanceof Error ? error.message : String(error)),
);
