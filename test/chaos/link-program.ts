/** A LinkPeer in its own process. `argv[2]` is its slot. The segment and the doorbells follow the channel. */
import { performance } from 'node:perf_hooks';
import { RingLinks } from '../../shards/base/links/ring-links.js';
import { attachSegment } from '../../shards/base/memory/segment.js';
import { LinkPeer, type PathStats } from './link-peer.js';

export type Command =
  | { op: 'flood'; to: number; urgent: boolean; generation: number; count: number }
  | { op: 'stats' }
  /** Turns of the event loop within `time` ms. */
  | { op: 'turns'; time: number }
  | { op: 'close' };

export interface Answer {
  ready?: true;
  closed?: true;
  turns?: number;
  stats?: Record<string, PathStats>;
  /** Payloads of poisonous records. */
  poison?: string[];
  flooding?: boolean;
}

const poison: string[] = [];
const segment = attachSegment(4);
const links = new RingLinks({
  slot: Number(process.argv[2]),
  segment,
  doorbells: Array.from({ length: segment.sizes.engines }, (_, slot) => [5 + 2 * slot, 6 + 2 * slot]),
  onPoison: (_from, _urgent, _kind, _stamp, src, start, end) => {
    poison.push(Buffer.from(src.subarray(start, end)).toString());
  },
});
const peer = new LinkPeer(links);
peer.onDeadly = () => process.kill(process.pid, 'SIGKILL');

function answer(message: Answer): void {
  process.send!(message);
}

function turnsSoFar(): number {
  return performance.nodeTiming.uvMetricsInfo.loopCount;
}

process.on('message', (command: Command) => {
  switch (command.op) {
    case 'flood':
      peer.flood(command.to, command.urgent, command.generation, command.count);
      break;
    case 'stats':
      answer({ stats: Object.fromEntries(peer.paths), poison, flooding: peer.flooding });
      break;
    case 'turns': {
      const before = turnsSoFar();
      setTimeout(() => answer({ turns: turnsSoFar() - before }), command.time);
      break;
    }
    case 'close':
      links.close().then(() => {
        answer({ closed: true });
        process.disconnect!();
      });
      break;
  }
});
// A test that ends early must not leave processes behind.
process.on('disconnect', () => process.exit());

await links.start(peer);
answer({ ready: true });
