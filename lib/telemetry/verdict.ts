/**
 * The verdict on health: a function from what the nodes report to findings. `flowbus cluster check`, `/readyz`, the
 * metrics and the dashboard show it, and judge nothing themselves. A lone broker is a cluster of one node.
 */
import type { Finding, Rows } from './finding.js';
import {
  differenceOfReplicas,
  differencesOfRights,
  differencesOfSettings,
  faultsOfSetup,
  missingZones,
  singlePointsOfFailure,
  unusableAddresses,
  wrongClocks,
} from './findings-of-setup.js';
import {
  lostData,
  missingNodesAndCopies,
  refusalsOf,
  sickNodes,
  slowDisks,
  troublesOf,
} from './findings-of-work.js';

/** The reasons to refuse work come first. */
export function findingsOfCluster(rows: Rows, now: number = Date.now()): Finding[] {
  return [
    ...missingNodesAndCopies(rows),
    ...findingsBelowTable(rows, now),
    ...differencesOfRights(rows),
    ...singlePointsOfFailure(rows),
  ].sort((a, b) => Number(!a.refuses) - Number(!b.refuses));
}

/** The part of the verdict that `flowbus cluster` prints. It shows the states, rights and zones of the nodes anyway. */
export function findingsBelowTable(rows: Rows, now: number = Date.now()): Finding[] {
  return [
    ...sickNodes(rows),
    ...rows.flatMap((row) => [...refusalsOf(row, rows)]),
    ...slowDisks(rows),
    ...wrongClocks(rows),
    ...lostData(rows, now),
    ...rows.flatMap((row) => [...troublesOf(row, rows)]),
    ...missingZones(rows),
    differenceOfReplicas(rows) ?? [],
    ...differencesOfSettings(rows),
    ...rows.flatMap((row) => [...faultsOfSetup(row, now)]),
    ...unusableAddresses(rows),
  ].flat();
}
