/** The process of a test broker. It gets its settings from its parent, and cleans up when that channel closes. */
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type BrokerConfig, isInMesh, makeConfig, prepareDataDir } from '../../lib/config/index.js';
import { FlowbusError } from '../../lib/errors.js';
import { createLogger } from '../../lib/telemetry/log.js';
import { startNode } from '../../shards/primary/processes/primary.js';
import { FIRST_SHARD } from '../programs.js';
import { OPS_ROUTES } from '../routes.js';
import type { Started } from './index.js';

/** The callback swallows the error of a parent that has died. */
const tell = (started: Started): unknown => process.send!(started, () => {});

// The parent may have died while the modules were loading.
if (!process.connected) process.exit();
const left = once(process, 'disconnect');
const [settings] = (await Promise.race([once(process, 'message'), left])) as [Partial<BrokerConfig>?];
const folder = mkdtempSync(join(tmpdir(), 'flowbus-test-'));
try {
  const given = makeConfig({ port: 0, shards: 1, logLevel: 'silent', dataDir: folder, ...settings });
  const config = { ...given, dataDir: prepareDataDir(given.dataDir ?? folder) };
  const options = { signals: true, routes: OPS_ROUTES, ...(isInMesh(config) && { mesh: FIRST_SHARD }) };
  const node = await startNode(config, createLogger(config), options);
  tell({ url: node.url });
  await Promise.race([left, node.closed]);
  await node.stop();
} catch (error) {
  if (!(error instanceof FlowbusError)) throw error;
  tell({ code: error.code, message: error.message });
  await left;
} finally {
  rmSync(folder, { recursive: true, force: true });
}
process.exit();
