import { type MessageId, NO_DIGEST, type RecentIds } from '../../shards/base/queues/recent-ids.js';

export function messageId(owner: string, id: string | Uint8Array, digest = NO_DIGEST): MessageId {
  const bytes = Buffer.concat([Buffer.from('<'), Buffer.from(id), Buffer.from('>')]);
  return { owner, bytes, start: 1, end: bytes.length - 1, digest };
}

export function knowsId(ids: RecentIds, owner: string, id: string | Uint8Array): boolean {
  return ids.lookUp(messageId(owner, id)) !== 'new';
}
