/** Tries the Helm chart with helm and a real control plane. pre-stop.package.ts runs its hook on real nodes. */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import type { IStatefulSet } from 'kubernetes-models/apps/v1';
import type { IPodDisruptionBudget } from 'kubernetes-models/policy/v1';
import type { IPod } from 'kubernetes-models/v1';
import { parseAllDocuments } from 'yaml';
import { until } from '../support/until.js';
import { CHART, ControlPlane, helm, needKubernetes, programOf } from './control-plane.js';
import { ROOT } from './project.js';

const ZONE = 'topology.kubernetes.io/zone';
const IDLE = ['a-1', 'a-2', 'a-3', 'a-4', 'none-1', 'none-2', 'none-3'];
/** These are half full, so pods that avoid only each other's machines would all go to zone a. */
const BUSY = ['b-1', 'b-2', 'c-1', 'c-2'];

const read = (file: string): string => readFileSync(join(ROOT, 'ops/kubernetes', file), 'utf8');
const setting = (values: string[]): string[] => values.flatMap((value) => ['--set', value]);

describe('the Helm chart', function () {
  this.timeout(180_000);
  before(function () {
    needKubernetes(this);
  });

  it('passes the linter', () => {
    helm('lint', '--strict', CHART);
  });

  it('generates flowbus.yaml', () => {
    const env = { ...process.env, HELM: programOf('helm') };
    const generated = execFileSync(join(ROOT, 'ops/kubernetes/generate'), { env, encoding: 'utf8' });
    assert.equal(
      read('flowbus.yaml'),
      generated,
      'run: ops/kubernetes/generate > ops/kubernetes/flowbus.yaml',
    );
  });

  it('names a value that is unknown or wrong', () => {
    for (const [name, value] of Object.entries({ replicas: 5, nodes: 2, copiesTimeoutSeconds: '5min' }))
      assert.throws(
        () => helm('template', CHART, '--set', `${name}=${value}`),
        new RegExp(`schema.*${name}`, 's'),
      );
  });

  describe('on a control plane', () => {
    let plane: ControlPlane;
    let count = 0;
    /** Each test has its own. */
    let namespace: string;

    const podsPath = () => `/api/v1/namespaces/${namespace}/pods`;
    const setPath = (name = 'flowbus') => `/apis/apps/v1/namespaces/${namespace}/statefulsets/${name}`;
    const pods = async () => (await plane.ask<{ items: IPod[] }>('GET', podsPath())).items;
    const statefulSet = async (name?: string) => (await plane.ask<IStatefulSet>('GET', setPath(name))).spec!;
    const machinesOf = (some: IPod[]) => some.flatMap(({ spec }) => spec!.nodeName ?? []).sort();
    const zonesOf = (some: IPod[]) => machinesOf(some).map((machine) => machine.split('-')[0]);

    /** Installs or upgrades a release. */
    function deploy(release: string, ...values: string[]): void {
      const target = ['--kubeconfig', plane.kubeconfig, '--namespace', namespace];
      helm('upgrade', '--install', release, CHART, ...target, ...setting(values));
    }

    /** Gives each of so many pods a volume, and resolves with the pods once all have a machine. */
    async function placed(size: number): Promise<IPod[]> {
      for (let i = 0; i < size; i++)
        await plane.ask('POST', '/api/v1/persistentvolumes', {
          metadata: { name: `${namespace}-${i}` },
          spec: {
            capacity: { storage: '10Gi' },
            accessModes: ['ReadWriteOnce'],
            hostPath: { path: '/data' },
            claimRef: { namespace, name: `data-flowbus-${i}` },
          },
        });
      let all: IPod[] = [];
      await until(
        () => `${size} placed pods, whose states are ${JSON.stringify(all.map(({ status }) => status))}`,
        async () => {
          all = await pods();
          return machinesOf(all).length === size;
        },
        { limit: 90_000 },
      );
      return all;
    }

    /** Reports what a kubelet would. */
    async function reportReady(pod: string): Promise<void> {
      const ready = { type: 'Ready', status: 'True', lastTransitionTime: '2020-01-01T00:00:00Z' };
      await plane.ask('PATCH', `${podsPath()}/${pod}/status`, {
        status: { phase: 'Running', conditions: [ready] },
      });
    }

    before(async () => {
      plane = new ControlPlane();
      await plane.start();
      for (const name of [...IDLE, ...BUSY]) {
        const [zone] = name.split('-');
        await plane.ask('POST', '/api/v1/nodes', {
          metadata: {
            name,
            labels: { 'kubernetes.io/hostname': name, pool: zone, ...(zone !== 'none' && { [ZONE]: zone }) },
          },
          status: { capacity: { cpu: '64', memory: '256Gi', pods: '110' } },
        });
      }
      const account = () => plane.ask('GET', '/api/v1/namespaces/default/serviceaccounts/default');
      await until('the account that pods need', () => account().then(Boolean, () => false));
      const resources = { requests: { cpu: '32', memory: '128Gi' } };
      for (const name of BUSY)
        await plane.ask('POST', '/api/v1/namespaces/default/pods', {
          metadata: { name },
          spec: { nodeName: name, containers: [{ name: 'other', image: 'other', resources }] },
        });
    });
    after(() => plane?.stop());

    beforeEach(async () => {
      namespace = `test-${++count}`;
      await plane.ask('POST', '/api/v1/namespaces', {
        metadata: { name: namespace, labels: { 'pod-security.kubernetes.io/enforce': 'restricted' } },
      });
    });

    for (const [size, zones] of [
      [3, 'abc'],
      [6, 'aabbcc'],
    ] as const)
      it(`spreads ${size} pods evenly over three zones, and tells each pod its zone`, async () => {
        deploy('flowbus', `nodes=${size}`);
        const all = await placed(size);
        assert.equal(zonesOf(all).join(''), zones);
        for (const pod of all) assert.equal(pod.metadata!.labels![ZONE], zonesOf([pod])[0]);
      });

    it('spreads pods over machines that have no zone', async () => {
      deploy('flowbus', 'nodeSelector.pool=none');
      assert.deepEqual(machinesOf(await placed(3)), ['none-1', 'none-2', 'none-3']);
    });

    it('keeps the zones balanced with requireZones, even if pods must then share a machine', async () => {
      deploy('flowbus', 'nodes=9', 'requireZones=true');
      assert.equal(zonesOf(await placed(9)).join(''), 'aaabbbccc');
    });

    it('stops one pod at a time in a rollout, and gives it the time to wait for copies', async () => {
      deploy('flowbus', 'copiesTimeoutSeconds=900');
      for (const { metadata } of await placed(3)) await reportReady(metadata!.name!);
      deploy('flowbus', 'image=flowbus:next', 'copiesTimeoutSeconds=900');
      const stopping = async () => (await pods()).filter(({ metadata }) => metadata!.deletionTimestamp);
      for (const name of ['flowbus-2', 'flowbus-1', 'flowbus-0']) {
        await until(`the stop of ${name}`, async () => (await stopping()).length > 0);
        assert.deepEqual(
          (await stopping()).map(({ metadata }) => [metadata!.name, metadata!.deletionGracePeriodSeconds]),
          [[name, 960]],
        );
        await plane.ask('DELETE', `${podsPath()}/${name}?gracePeriodSeconds=0`);
        await until(`a new ${name}`, async () => machinesOf(await pods()).length === 3);
        assert.deepEqual(await stopping(), []);
        await reportReady(name);
      }
      for (const { spec } of await pods()) assert.equal(spec!.containers[0].image, 'flowbus:next');
    });

    it('lets a drain evict one pod, but not a second', async () => {
      deploy('flowbus');
      for (const { metadata } of await placed(3)) await reportReady(metadata!.name!);
      const budget = `/apis/policy/v1/namespaces/${namespace}/poddisruptionbudgets/flowbus`;
      await until(
        'an allowed disruption',
        async () => (await plane.ask<IPodDisruptionBudget>('GET', budget)).status?.disruptionsAllowed === 1,
      );
      const evict = (name: string) =>
        plane.ask('POST', `${podsPath()}/${name}/eviction`, {
          apiVersion: 'policy/v1',
          kind: 'Eviction',
          metadata: { name },
        });
      await evict('flowbus-0');
      await assert.rejects(evict('flowbus-1'), /: 429 /);
    });

    it('adds nodes without a restart of the others, and removes none in an upgrade', async () => {
      deploy('flowbus');
      const { template } = await statefulSet();
      deploy('flowbus', 'nodes=4');
      assert.deepEqual([(await statefulSet()).replicas, (await statefulSet()).template], [4, template]);
      // As an autoscaler does.
      await plane.ask('PATCH', `${setPath()}/scale`, { spec: { replicas: 5 } });
      deploy('flowbus', 'nodes=3');
      assert.equal((await statefulSet()).replicas, 5);
    });

    it('installs a second cluster with other values beside the first', async () => {
      deploy('flowbus');
      deploy(
        'blue',
        'secret=keys',
        'tlsSecret=certificate',
        'storage=1Ti',
        'storageClass=fast',
        'env.FLOWBUS_MAX_MESSAGE=2000000',
        'imagePullSecrets[0].name=registry',
        'tolerations[0].operator=Exists',
      );
      const { template, volumeClaimTemplates } = await statefulSet('blue');
      const { containers, volumes, imagePullSecrets, tolerations } = template.spec!;
      const claim = volumeClaimTemplates![0].spec!;
      assert.doesNotMatch(JSON.stringify(template), /flowbus-|"flowbus"}/, 'a name of the first cluster');
      assert.deepEqual(
        volumes!.flatMap(({ secret }) => secret?.secretName ?? []),
        ['keys', 'certificate'],
      );
      assert.deepEqual([claim.storageClassName, claim.resources!.requests], ['fast', { storage: '1Ti' }]);
      assert.equal(containers[0].env!.find(({ name }) => name === 'FLOWBUS_MAX_MESSAGE')?.value, '2000000');
      assert.equal(containers[0].readinessProbe!.httpGet!.scheme, 'HTTPS');
      assert.deepEqual([imagePullSecrets, tolerations], [[{ name: 'registry' }], [{ operator: 'Exists' }]]);
    });

    it('has TLS, unless a service mesh provides it', async () => {
      const scheme = async () =>
        (await statefulSet()).template.spec!.containers[0].readinessProbe!.httpGet!.scheme;
      deploy('flowbus');
      assert.equal(await scheme(), 'HTTPS');
      deploy('flowbus', 'serviceMesh=true');
      assert.equal(await scheme(), 'HTTP');
    });

    it('lets env replace the announced address and the zone', async () => {
      deploy('flowbus', 'env.FLOWBUS_ANNOUNCE=wss://$(FLOWBUS_NODE).example.com', 'env.FLOWBUS_ZONE=');
      const { env } = (await statefulSet()).template.spec!.containers[0];
      assert.deepEqual(
        env!.filter(({ name }) => /^FLOWBUS_(ANNOUNCE|ZONE)$/.test(name)),
        [{ name: 'FLOWBUS_ANNOUNCE', value: 'wss://$(FLOWBUS_NODE).example.com' }, { name: 'FLOWBUS_ZONE' }],
      );
    });

    it('has a manifest and autoscalers that the API server accepts field by field', async () => {
      for (const file of ['flowbus.yaml', 'workers.yaml', 'more-nodes.yaml'])
        for (const object of parseAllDocuments(read(file)).map((one) => one.toJS())) {
          const group = object.apiVersion === 'v1' ? 'api/v1' : `apis/${object.apiVersion}`;
          const path = `/${group}/namespaces/${namespace}/${object.kind.toLowerCase()}s`;
          await plane.ask('POST', `${path}?fieldValidation=Strict`, object);
        }
      // The namespace enforces the restricted security standard, and would refuse a pod that breaks it.
      assert.equal(zonesOf(await placed(3)).join(''), 'abc');
    });
  });
});
