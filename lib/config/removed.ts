/** A removed setting is refused like any unknown one, whatever its value. Its error says what to do instead. */
const REMOVED: ReadonlyMap<string, string> = new Map([
  ['adminneedsclaim', 'a token needs the right admin for admin actions; "flowbus token --admin" makes one'],
  ['enforceexpiry', 'a connection ends when its token expires, unless the agent renews the token'],
  ['links', 'the processes of a node always use shared memory, which needs no room in /dev/shm'],
]);

/** The advice for a removed setting, or else undefined. `name` may be spelled as in a file, a flag or a variable. */
export function removalOf(name: string): string | undefined {
  const rule = REMOVED.get(name.replace(/^FLOWBUS_|[-_]/g, '').toLowerCase());
  return rule && `remove it: since 0.6.0, ${rule}`;
}
