/**
 * Linux machines with a real sshd, made of namespaces. They have no route out. bus-N has the address 10.77.0.N, and
 * `desk` is the operator's machine. systemd is only imitated, see machines/systemctl.
 */
import { execFileSync } from 'node:child_process';
import { chmodSync, existsSync, readFileSync, realpathSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { Run } from '../integration/cli/run.js';
import { tempDir } from '../support/temp-dir.js';
import { ROOT } from './project.js';

const MOST = 5;
const NAMESPACES = ['--net', '--mount', '--uts', '--ipc', '--pid'];

export const canMakeMachines = (): boolean =>
  process.getuid?.() === 0 && ['/usr/sbin/sshd', '/usr/bin/sudo'].every((program) => existsSync(program));

export class Machines {
  readonly dir = tempDir('machines');
  readonly #boots = new Map<string, Run>();

  async start(): Promise<void> {
    const names = Array.from({ length: MOST }, (_, i) => `bus-${i + 1}`);
    const addresses = names.map((name, i) => `10.77.0.${i + 1} ${name}\n`).join('');
    chmodSync(this.dir, 0o755);
    execFileSync('ssh-keygen', ['-q', '-t', 'ed25519', '-N', '', '-f', join(this.dir, 'key')]);
    writeFileSync(join(this.dir, 'hosts'), `127.0.0.1 localhost\n${addresses}`);
    // The key of the last machine is unknown.
    writeFileSync(
      join(this.dir, 'known_hosts'),
      `${names.slice(0, -1)} ${readFileSync(join(this.dir, 'key.pub'))}`,
    );
    await this.#boot('desk');
    this.shell(
      'desk',
      'ip link set lo up; ip link add br0 up type bridge; ip addr add 10.77.0.100/24 dev br0',
    );
  }

  async #boot(name: string): Promise<void> {
    const words = [
      ...NAMESPACES,
      '--fork',
      '--kill-child',
      '--mount-proc',
      `${ROOT}test/package/machines/boot`,
    ];
    const boot = new Run(
      [...words, this.dir, name],
      { NODE: realpathSync(process.execPath) },
      '/',
      'unshare',
    );
    this.#boots.set(name, boot);
    await boot.until(`the boot of ${name}`, () => boot.out.includes('booted'));
  }

  async add(n: number): Promise<void> {
    const name = `bus-${n}`;
    await this.#boot(name);
    const link = `ip link add v${n} up master br0 type veth peer name eth0 netns ${this.#pidOf(name)}`;
    execFileSync('nsenter', ['--target', this.#pidOf('desk'), '--net', 'sh', '-ec', link]);
    this.shell(name, `ip link set lo up; ip addr add 10.77.0.${n}/24 dev eth0; ip link set eth0 up`);
  }

  /** Its packets vanish first, so that nobody learns of its end. */
  async cutPower(n: number): Promise<void> {
    this.shell('desk', `ip link del v${n}`);
    await this.#halt(this.#boots.get(`bus-${n}`)!);
  }

  #pidOf(name: string): string {
    const { pid } = this.#boots.get(name)!.child;
    return readFileSync(`/proc/${pid}/task/${pid}/children`, 'utf8').trim();
  }

  #enter(name: string, line: string): string[] {
    return ['--target', this.#pidOf(name), ...NAMESPACES, 'sh', '-ec', line];
  }

  /** Runs a short command as root, and returns its output. */
  shell(name: string, line: string): string {
    return execFileSync('nsenter', this.#enter(name, line), { encoding: 'utf8' });
  }

  /** Starts a command as root. It ends with its machine. */
  run(name: string, line: string, env: NodeJS.ProcessEnv = {}): Run {
    return new Run(this.#enter(name, line), env, '/', 'nsenter');
  }

  async stop(): Promise<void> {
    await Promise.all([...this.#boots.values()].map((boot) => this.#halt(boot)));
  }

  /** The kernel kills all processes of a machine when its first one ends. */
  async #halt({ child, ended }: Run): Promise<void> {
    child.stdin!.end();
    await ended;
  }
}
