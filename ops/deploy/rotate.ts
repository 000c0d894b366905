/** `flowbus deploy rotate`. Nodes reread their secrets and certificates, so none restarts. */
import { sleep } from '../../lib/repeating.js';
import { checkRunning, type Deployment, forAll } from './deployment.js';
import { secretFilesOf } from './plan.js';
import { onHost } from './ssh.js';

export type Rotatable = 'mesh' | 'tokens' | 'certificates';

/** A node rereads its files every second, and reports nothing of its mesh secret (ms). */
const REREAD_TIME = 3000;

async function prepare(deployment: Deployment): Promise<void> {
  const { folder } = deployment;
  const facts = await deployment.survey();
  for (const [i, host] of folder.file.hosts.entries()) checkRunning(host, facts[i]);
  for (const host of folder.file.hosts)
    if (folder.needsCertificate(host)) await folder.renewCertificate(host);
}

/** Gives each host the folder's secrets and its certificate, and waits until all nodes take a token of the new secret. */
async function distribute(deployment: Deployment): Promise<void> {
  const { folder } = deployment;
  await forAll(folder.file.hosts, (host) => onHost(host, 'write', { files: secretFilesOf(folder, host) }));
  await deployment.awaitComplete(await deployment.nodes());
  await folder.writeEnvironment();
}

export async function rotate(deployment: Deployment, parts: readonly Rotatable[]): Promise<void> {
  const { folder, say } = deployment;
  const issuedHosts = folder.file.hosts.filter(({ cert }) => cert === undefined);
  await prepare(deployment);
  if (parts.includes('mesh')) folder.changeSecret('mesh-secret');
  const hasNewAuthSecret = parts.includes('tokens') && folder.changeSecret('auth-secret');
  if (parts.includes('certificates')) for (const host of issuedHosts) await folder.renewCertificate(host);
  await distribute(deployment);
  if (parts.includes('certificates'))
    say(`${issuedHosts.length} hosts have a new certificate from the same authority`);
  if (parts.includes('mesh')) {
    await sleep(REREAD_TIME);
    folder.dropOld('mesh-secret');
    await distribute(deployment);
    say('all nodes have a new mesh secret, and refuse the old one in a minute');
  }
  if (parts.includes('tokens')) {
    say(
      hasNewAuthSecret
        ? 'tokens have a new secret'
        : 'tokens keep their secret, because its last change is not finished',
    );
    say('Old tokens still work. Give each agent a new one, and then run "flowbus deploy rotate --finish"');
  }
}

export async function finishRotation(deployment: Deployment): Promise<void> {
  await prepare(deployment);
  // An interrupted rotation may have left a node without the new secret.
  await distribute(deployment);
  deployment.folder.dropOld('auth-secret');
  await distribute(deployment);
  deployment.say('in a minute, all nodes refuse the tokens of the old secret');
}
