/**
 * A real control plane of Kubernetes on loopback: etcd, the API server, the scheduler and some controllers.
 * It has no kubelet, so pods get a machine but never run.
 */
import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { randomUUID } from 'node:crypto';
import { writeFileSync } from 'node:fs';
import type { IncomingMessage } from 'node:http';
import { request } from 'node:https';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import { Run } from '../integration/cli/run.js';
import { Authority } from '../support/certificates.js';
import { freePort } from '../support/ports.js';
import { tempDir } from '../support/temp-dir.js';
import { until } from '../support/until.js';
import { ROOT } from './project.js';
import { skip } from './toolchains.js';

export const CHART = join(ROOT, 'ops/kubernetes/chart');

/** The path of a program in the folder `KUBERNETES_BIN`. */
export const programOf = (name: string): string => join(process.env.KUBERNETES_BIN!, name);

/** Skips a suite without those programs, except in CI. */
export function needKubernetes(suite: Mocha.Context): void {
  if (!process.env.KUBERNETES_BIN)
    skip(suite, 'set KUBERNETES_BIN to a folder with helm, etcd and the servers of Kubernetes');
}

/** Returns the output of helm, or throws its error. It gets an empty home, so it cannot find the user's clusters. */
export function helm(...args: string[]): string {
  const env = { HOME: tempDir('helm') };
  const { status, stdout, stderr, error } = spawnSync(programOf('helm'), args, { env, encoding: 'utf8' });
  assert.equal(status, 0, `helm ${args.join(' ')}\n${error ?? stdout + stderr}`);
  return stdout;
}

export class ControlPlane {
  readonly #dir = tempDir('kubernetes');
  readonly #authority = new Authority();
  readonly #token = randomUUID();
  readonly #runs: Run[] = [];
  readonly kubeconfig = join(this.#dir, 'kubeconfig');
  #url = '';

  async start(): Promise<void> {
    const [port, etcdPort, peerPort] = [await freePort(), await freePort(), await freePort()];
    const etcd = `http://127.0.0.1:${etcdPort}`;
    const { tlsCertFile, tlsKeyFile } = this.#authority.issue().files;
    this.#url = `https://127.0.0.1:${port}`;
    writeFileSync(join(this.#dir, 'tokens'), `${this.#token},admin,admin,system:masters\n`);
    const cluster = { server: this.#url, 'certificate-authority': this.#authority.caFile };
    const config = {
      clusters: [{ name: 'test', cluster }],
      users: [{ name: 'test', user: { token: this.#token } }],
      contexts: [{ name: 'test', context: { cluster: 'test', user: 'test' } }],
      'current-context': 'test',
    };
    writeFileSync(this.kubeconfig, JSON.stringify(config));

    this.#run('etcd', {
      'listen-client-urls': etcd,
      'advertise-client-urls': etcd,
      'listen-peer-urls': `http://127.0.0.1:${peerPort}`,
    });
    const server = this.#run('kube-apiserver', {
      'etcd-servers': etcd,
      'bind-address': '127.0.0.1',
      'secure-port': port,
      // The server accepts a loopback address only if it need not publish that address.
      'advertise-address': '127.0.0.1',
      'endpoint-reconciler-type': 'none',
      'tls-cert-file': tlsCertFile,
      'tls-private-key-file': tlsKeyFile,
      'token-auth-file': 'tokens',
      'authorization-mode': 'RBAC',
      'service-account-issuer': this.#url,
      'service-account-key-file': tlsCertFile,
      'service-account-signing-key-file': tlsKeyFile,
      'service-cluster-ip-range': '10.0.0.0/24',
      // No kubelet would remove the taint of a new machine.
      'disable-admission-plugins': 'TaintNodesByCondition',
      // Copies the zone of a machine to its pods, as 1.35 does by default.
      'feature-gates': 'PodTopologyLabelsAdmission=true',
    });
    const isReady = () => {
      assert.equal(server.child.exitCode, null, server.err);
      return this.#send('GET', '/readyz').then(Boolean, () => false);
    };
    await until(() => `a ready API server: ${server.err.slice(-2000)}`, isReady, { limit: 120_000 });
    const client = { kubeconfig: this.kubeconfig, 'secure-port': 0, 'leader-elect': false };
    // A pod that misses the news of its volume is tried again within 30 s, instead of after 5 minutes.
    this.#run('kube-scheduler', { ...client, 'pod-max-in-unschedulable-pods-duration': '1s' });
    this.#run('kube-controller-manager', {
      ...client,
      controllers: 'statefulset,serviceaccount,persistentvolume-binder,disruption',
      'pvclaimbinder-sync-period': '1s',
      'flex-volume-plugin-dir': this.#dir,
    });
  }

  /** Resolves with the answer of the API server, or rejects with its status and reason. */
  async ask<T>(method: string, path: string, body?: object): Promise<T> {
    return JSON.parse(await this.#send(method, path, body));
  }

  async stop(): Promise<void> {
    // Their data is thrown away, and an API server takes long to stop by itself.
    for (const { child } of this.#runs) child.kill('SIGKILL');
    await Promise.allSettled(this.#runs.map(({ ended }) => ended));
  }

  #run(name: string, flags: Record<string, string | number | boolean>): Run {
    const args = Object.entries(flags).map(([flag, value]) => `--${flag}=${value}`);
    const run = new Run(args, {}, this.#dir, programOf(name));
    this.#runs.push(run);
    return run;
  }

  async #send(method: string, path: string, body?: object): Promise<string> {
    const headers = {
      authorization: `Bearer ${this.#token}`,
      'content-type': method === 'PATCH' ? 'application/merge-patch+json' : 'application/json',
    };
    const response = await new Promise<IncomingMessage>((resolve, reject) =>
      request(this.#url + path, { method, headers, ca: this.#authority.ca, agent: false }, resolve)
        .on('error', reject)
        .end(JSON.stringify(body)),
    );
    const answer = await text(response);
    assert.ok(response.statusCode! < 300, `${method} ${path}: ${response.statusCode} ${answer}`);
    return answer;
  }
}
