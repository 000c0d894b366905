/** Runs the chart's preStop hook against three local nodes, each with the variables of its pod. */
import assert from 'node:assert/strict';
import { cpSync, mkdirSync, symlinkSync, writeFileSync } from 'node:fs';
import { delimiter, join } from 'node:path';
import type { IContainer } from 'kubernetes-models/v1';
import { parseAllDocuments } from 'yaml';
import { endAll, Run } from '../integration/cli/run.js';
import { Authority } from '../support/certificates.js';
import { freePort } from '../support/ports.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { CHART, helm, needKubernetes } from './control-plane.js';
import { ROOT } from './project.js';

/** Three pods of the chart. A folder stands for their mounts, and ports on loopback for their DNS names. */
class Pods {
  readonly #dir = tempDir('pods');
  readonly #runs: Run[] = [];
  readonly #values: string[];
  readonly #ports: { agents: number; mesh: number }[] = [];
  readonly #nodes: Run[] = [];
  readonly #container: IContainer;

  constructor(...values: string[]) {
    this.#values = [...values, 'env.FLOWBUS_SHARDS=1'];
    this.#container = this.#render();
    for (const folder of ['bin', 'secrets', 'tls']) mkdirSync(join(this.#dir, folder));
    symlinkSync(join(ROOT, 'ops/flowbus.js'), join(this.#dir, 'bin/flowbus'));
    for (const name of ['auth', 'mesh']) writeFileSync(join(this.#dir, 'secrets', name), name.repeat(12));
    const authority = new Authority();
    const { tlsCertFile, tlsKeyFile } = authority.issue().files;
    const files = { 'tls.crt': tlsCertFile, 'tls.key': tlsKeyFile, 'ca.crt': authority.caFile };
    for (const [name, file] of Object.entries(files)) cpSync(file, join(this.#dir, 'tls', name));
  }

  async choosePorts(): Promise<void> {
    for (let i = 0; i < 3; i++) this.#ports.push({ agents: await freePort(), mesh: await freePort() });
  }

  async startAll(): Promise<void> {
    await this.choosePorts();
    await Promise.all([0, 1, 2].map((pod) => this.start(pod)));
  }

  async start(pod: number, ...variables: string[]): Promise<void> {
    const node = this.exec(pod, [...variables, 'flowbus', 'start', '--json']);
    this.#nodes[pod] = node;
    const isReady = () => {
      assert.equal(node.child.exitCode, null, node.err);
      return node.out.includes('"event":"ready"');
    };
    await until(() => `a ready node: ${node.err}`, isReady, { limit: 180_000 });
  }

  async stop(pod: number, signal: NodeJS.Signals): Promise<void> {
    this.#nodes[pod].child.kill(signal);
    await this.#nodes[pod].ended;
  }

  preStop(pod: number, timeoutSeconds = 180): Run {
    const container = this.#render(`copiesTimeoutSeconds=${timeoutSeconds}`);
    return this.exec(pod, container.lifecycle!.preStop!.exec!.command!, container);
  }

  /** Like `kubectl exec`. */
  exec(pod: number, command: string[], container = this.#container): Run {
    const { agents, mesh } = this.#ports[pod];
    const local = (text: string): string =>
      text
        .replaceAll('/etc/flowbus', this.#dir)
        .replace(/\$\(?FLOWBUS_NODE\)?/g, `flowbus-${pod}`)
        .replace(/flowbus-(\d)\.flowbus-nodes:8081/g, (_, i) => `127.0.0.1:${this.#ports[i].agents}`)
        .replace(/flowbus-(\d)\.flowbus-nodes:9081/g, (_, i) => `127.0.0.1:${this.#ports[i].mesh}`);
    const env = {
      // In a pod, the default URL leads to the pod's own node.
      FLOWBUS_URL: `ws://127.0.0.1:${agents}`,
      ...Object.fromEntries(container.env!.map(({ name, value = '' }) => [name, local(value)])),
      PATH: `${join(this.#dir, 'bin')}${delimiter}${process.env.PATH}`,
      FLOWBUS_NODE: `flowbus-${pod}`,
      FLOWBUS_DATA_DIR: `data-${pod}`,
      FLOWBUS_PORT: String(agents),
      FLOWBUS_MESH_PORT: String(mesh),
    };
    const run = new Run(command.map(local), env, this.#dir, 'env');
    this.#runs.push(run);
    return run;
  }

  /** The output of a command of flowbus in a pod. */
  async flowbus(pod: number, words: string): Promise<string> {
    const token = 'flowbus token me --admin --send-capability work';
    const run = this.exec(pod, ['sh', '-c', `FLOWBUS_TOKEN=$(${token}) flowbus ${words}`]);
    assert.equal(await run.ended, 0, run.err);
    return run.out;
  }

  end(): Promise<void> {
    return endAll(this.#runs);
  }

  #render(...more: string[]): IContainer {
    const text = helm('template', 'flowbus', CHART, '--set', [...this.#values, ...more].join());
    const objects = parseAllDocuments(text).map((one) => one.toJS());
    return objects.find(({ kind }) => kind === 'StatefulSet').spec.template.spec.containers[0];
  }
}

async function assertPasses(hook: Run): Promise<void> {
  assert.deepEqual([await hook.ended, hook.err.replace(/^waiting, because .*\n/gm, '')], [0, '']);
}

describe("the chart's preStop hook", function () {
  this.timeout(300_000);
  before(function () {
    needKubernetes(this);
  });

  describe('of three pods', () => {
    let pods: Pods;

    before(async () => {
      pods = new Pods();
      await pods.startAll();
    });
    after(() => pods?.end());

    it('lets all pods stop when they are deleted together', async () => {
      await Promise.all([0, 1, 2].map((pod) => assertPasses(pods.preStop(pod))));
    });

    it('holds a pod until the one that stopped before it is back', async () => {
      await pods.stop(2, 'SIGTERM');
      const held = pods.preStop(1);
      // A second hook that begins later and times out shows that the first has seen the lack.
      assert.equal(await pods.preStop(1, 2).ended, 1);
      assert.equal(held.out, '');
      await pods.start(2);
      await assertPasses(held);
    });

    it('gives up after its timeout while a node is dead, and says why', async () => {
      await pods.stop(0, 'SIGKILL');
      await until('a missing node', async () => /suspect|dead/.test(await pods.flowbus(1, 'cluster')));
      const hook = pods.preStop(1, 1);
      assert.equal(await hook.ended, 1);
      assert.match(hook.err, /2 of 3 nodes/);
    });

    it('does not wait in a pod whose own node is dead', async () => {
      await pods.stop(0, 'SIGKILL');
      assert.equal(await pods.preStop(0, 3600).ended, 3);
    });
  });

  it('holds a pod while all nodes are alive and a copy is missing', async () => {
    const pods = new Pods();
    try {
      await pods.choosePorts();
      await pods.start(0, 'FLOWBUS_REPLICAS=1', 'FLOWBUS_JOIN=');
      await pods.flowbus(0, 'task run work 1 --detach --wait-for-worker');
      await pods.stop(0, 'SIGTERM');
      // Without a data directory, the other two can take no copy.
      const diskless = [1, 2].map((pod) => pods.start(pod, 'FLOWBUS_REPLICAS=1', 'FLOWBUS_DATA_DIR='));
      await Promise.all([pods.start(0), ...diskless]);
      await until('a missing copy', async () => /1 missing/.test(await pods.flowbus(0, 'cluster')));
      const hook = pods.preStop(0, 5);
      assert.equal(await hook.ended, 1);
      assert.match(hook.err, /flowbus-0 .*no other node with a data directory.*CLUSTER_INCOMPLETE/);
      const held = pods.preStop(0);
      await Promise.all([1, 2].map((pod) => pods.stop(pod, 'SIGTERM').then(() => pods.start(pod))));
      await assertPasses(held);
    } finally {
      await pods.end();
    }
  });

  it('works behind a service mesh', async () => {
    const pods = new Pods('serviceMesh=true');
    try {
      await pods.startAll();
      await assertPasses(pods.preStop(0));
    } finally {
      await pods.end();
    }
  });
});
