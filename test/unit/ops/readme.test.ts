import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { existsSync, readdirSync, readFileSync } from 'node:fs';
import { posix } from 'node:path';
import { fileURLToPath } from 'node:url';
import { parse } from 'yaml';
import { type BrokerConfig, makeConfig } from '../../../lib/config/index.js';
import { metrics } from '../../../ops/reference/broker.js';
import { METRICS } from '../../../shards/base/telemetry/counters.js';

const ROOT = new URL('../../../../', import.meta.url);

describe('the documents for operators', () => {
  const read = (path: string): string => readFileSync(new URL(path, ROOT), 'utf8');

  it('list exactly the metrics of the broker', async () => {
    const table = await metrics();
    const others = [
      ...[
        'finding',
        'errors_total',
        'dropped_total',
        'door_to_socket_seconds',
        'latency_seconds',
        'loop_delay_seconds',
      ],
      ...['live_latency_seconds', 'slow_agent_bytes', 'held', 'workers_needed', 'archive_missing_tasks'],
      'damaged_mailbox',
      ...['waiting', 'longest_wait_seconds', 'paused_seconds', 'used', 'limit'].map(
        (name) => `quota_${name}`,
      ),
      ...['calls', 'input_tokens', 'cached_tokens', 'output_tokens', 'estimated_tokens'].map(
        (name) => `model_${name}_total`,
      ),
    ];
    const names = [
      ...Object.values(METRICS).map(({ metric }) => metric),
      ...others.map((name) => `flowbus_${name}`),
    ];
    for (const name of names) assert.ok(table.includes(`| \`${name}\` |`), name);
    assert.equal(table.split('\n').length, new Set(names).size + 2);
  });

  it('show a settings file that the broker accepts', () => {
    const [, text] = /```yaml\n(.*?)```/s.exec(read('docs/settings.md')) ?? [];
    const { authSecretFile, ...settings } = parse(text) as Partial<BrokerConfig>;
    assert.equal(typeof authSecretFile, 'string');
    const config = makeConfig({ ...settings, authSecret: 's'.repeat(32) });
    assert.equal(config.backlog, 8 * 1024 * 1024);
    assert.deepEqual(config.allowedOrigins, ['https://app.example.com']);
  });

  it('name every file of the command line', () => {
    const files = readdirSync(new URL('ops/cli/', ROOT)).filter((name) => name.endsWith('.ts'));
    assert.ok(files.length > 0 && existsSync(new URL('ops/cli/main.ts', ROOT)));
    for (const file of files) assert.ok(read('ops/README.md').includes(`\`${file}\``), file);
  });
});

describe('the documents of the package (long)', () => {
  let files: string[];

  before(function () {
    this.timeout(60_000);
    const packed = execFileSync('npm', ['pack', '--dry-run', '--json', '--ignore-scripts'], {
      cwd: fileURLToPath(ROOT),
      encoding: 'utf8',
      stdio: ['ignore', 'pipe', 'ignore'],
    });
    // npm 12 prints an object, and older versions print an array.
    const [{ files: found }] = Object.values<{ files: { path: string }[] }>(JSON.parse(packed));
    files = found.map(({ path }) => path);
  });

  it('come with the files for Prometheus and Grafana', () => {
    for (const name of ['alerts.yaml', 'grafana.json'])
      assert.ok(files.includes(`ops/monitoring/${name}`), name);
  });

  it('link only to packed files', () => {
    const documents = files.filter((path) => path.endsWith('.md'));
    assert.ok(documents.includes('README.md') && documents.includes('ops/README.md'));
    for (const document of documents) {
      const text = readFileSync(new URL(document, ROOT), 'utf8');
      for (const [, link] of text.matchAll(/\]\(([^)\s]+)\)/g)) {
        if (/^https?:/.test(link)) continue;
        const [path] = link.split('#');
        const target = path === '' ? document : posix.join(posix.dirname(document), path);
        const packed = target.endsWith('/')
          ? files.some((file) => file.startsWith(target))
          : files.includes(target);
        assert.ok(packed, `${document}: ${link}`);
      }
    }
  });
});
