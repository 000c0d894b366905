/** The cluster that a role has started. It ends with the role. */
import { Cluster, type Fault, type Servers } from '../failover/cluster.js';

let cluster: Cluster | null = null;

export async function startCluster(servers: Servers, fault: Fault): Promise<Cluster> {
  cluster = new Cluster(servers, fault, true);
  await cluster.start();
  return cluster;
}

export async function stopCluster(): Promise<void> {
  await cluster?.stop();
}

// A crash, or a closed terminal, must not leave the servers running.
process.on('exit', () => void stopCluster());
process.on('SIGHUP', () => {});
