/**
 * For each alert, one course of metrics that fires it and one that must not. The values are in the notation
 * of promtool, one a minute: `0x9 5+1x3` is ten times 0, then 5, 6, 7 and 8. All are judged at minute 20.
 */
import type { Labels } from './prometheus.js';

/** Values by series. A series belongs to the job `flowbus` and to node `a`, unless it names an instance. */
export type Course = Record<string, string>;

export interface AlertCase {
  readonly fires: Course;
  /** The labels of the one alert that fires, besides job, instance and severity. */
  readonly labels?: Labels;
  /** For a summary that names the value of the alert. */
  readonly value?: number;
  readonly quiet: Course;
}

const LINKS_OF_A = 'flowbus_nodes{worker="mesh"}';
const LINKS_OF_B = 'flowbus_nodes{worker="mesh",instance="b"}';
const PRESSED = 'flowbus_mailboxes_under_pressure{worker="0",state="pressed"}';
const finding = (node: string): string => `flowbus_finding{code="node-sick"${node}}`;
const bucket = (le: string): string => `flowbus_door_to_socket_seconds_bucket{worker="0",le="${le}"}`;

const HOUR = 3600;
const DAY = 24 * HOUR;

/** A node whose certificate has `left` seconds at minute 20. Only worker 0 reports it. */
function certificate(lifetime: number, left: number, node = ''): Course {
  return {
    [`flowbus_certificate_expiry_time_seconds{worker="0"${node}}`]: `${20 * 60 + left}x20`,
    [`flowbus_certificate_expiry_time_seconds{worker="1"${node}}`]: '0x20',
    [`flowbus_certificate_lifetime_seconds{worker="0"${node}}`]: `${lifetime}x20`,
  };
}

export const CASES: Record<string, AlertCase> = {
  FlowbusRefusesWork: {
    fires: { [finding('')]: '0x17 2x2', [finding(',instance="b"')]: '0x17 2x2' },
    labels: { code: 'node-sick' },
    quiet: { [finding('')]: '1x19 2' },
  },
  FlowbusNeedsAttention: {
    fires: { [finding('')]: '0x8 1x11' },
    labels: { code: 'node-sick' },
    quiet: { [finding('')]: '2x14 1x5' },
  },
  FlowbusNodeDown: {
    fires: { 'up{}': '1x17 0x2' },
    quiet: { 'up{}': '1x19 0' },
  },
  FlowbusNodeCutOff: {
    fires: { [LINKS_OF_A]: '1x16 0x3', [LINKS_OF_B]: '1x20' },
    // A node that has ended is the matter of FlowbusNodeDown.
    quiet: { [LINKS_OF_A]: '1x9 0x10', [LINKS_OF_B]: '1x9 stale', 'flowbus_nodes{worker="0"}': '0x20' },
  },
  FlowbusWorkerUnresponsive: {
    fires: {
      'flowbus_beat_time_seconds{worker="0"}': '0+60x20',
      'flowbus_beat_time_seconds{worker="1"}': '0+60x17 1020x2',
    },
    labels: { worker: '1' },
    // The clock of node b is an hour ahead.
    quiet: {
      'flowbus_beat_time_seconds{worker="0"}': '0+60x20',
      'flowbus_beat_time_seconds{worker="1"}': '1+60x20',
      'flowbus_beat_time_seconds{worker="0",instance="b"}': '3600+60x20',
    },
  },
  FlowbusWorkerRestarted: {
    fires: { 'flowbus_restarts_total{worker="1"}': '0x15 1x4' },
    labels: { worker: '1' },
    // The restart is long ago, and a restart of the whole node resets the counter.
    quiet: { 'flowbus_restarts_total{worker="1"}': '0x4 1x10 0x4' },
  },
  FlowbusCertificateExpiring: {
    fires: certificate(160 * HOUR, 12 * HOUR),
    // Node b has no TLS.
    quiet: { ...certificate(90 * DAY, 3 * DAY), ...certificate(0, -20 * 60, ',instance="b"') },
  },
  FlowbusKeyFetchFailing: {
    fires: { 'flowbus_key_fetch_failing{worker="0"}': '0x13 1x6' },
    quiet: { 'flowbus_key_fetch_failing{worker="0"}': '0x16 1x3' },
  },
  FlowbusReloadFailing: {
    fires: { 'flowbus_reload_failing{worker="0",file="rights"}': '0x17 1x2' },
    labels: { file: 'rights' },
    quiet: { 'flowbus_reload_failing{worker="0",file="certificate"}': '0x19 1' },
  },
  FlowbusAgentsStuck: {
    fires: { 'flowbus_agents_stuck{worker="1"}': '0x17 2x2' },
    labels: {},
    quiet: { 'flowbus_agents_stuck{worker="1"}': '0x19 1' },
  },
  FlowbusAgentShedding: {
    fires: { 'flowbus_slow_agent_bytes{agent="frozen",state="stuck"}': '_x18 4096x2' },
    labels: { agent: 'frozen', state: 'stuck' },
    quiet: {
      'flowbus_slow_agent_bytes{agent="frozen",state="stuck"}': '_x20 4096',
      'flowbus_slow_agent_bytes{agent="logger",state="slow"}': '4096x20',
    },
  },
  FlowbusPublishersHeld: {
    fires: { 'flowbus_held{agent="robot",by="logger"}': '_x14 1x6' },
    labels: { by: 'logger' },
    quiet: { 'flowbus_held{agent="robot",by="logger"}': '_x17 1x3' },
  },
  FlowbusMessagesDropped: {
    // The series of the root begins with its only drops.
    fires: {
      'flowbus_dropped_total{root="(other)",reason="shed"}': '0x20',
      'flowbus_dropped_total{root="camera",reason="shed"}': '_x18 7x2',
    },
    labels: { reason: 'shed' },
    quiet: {
      'flowbus_dropped_total{root="camera",reason="shed"}': '7x17 0x2',
      'flowbus_dropped_total{root="camera",reason="expired"}': '0+9x20',
    },
  },
  FlowbusMailboxFilling: {
    fires: { [PRESSED]: '0x13 1x6' },
    labels: { state: 'pressed' },
    quiet: { [PRESSED]: '0x16 1x3' },
  },
  FlowbusForecast: {
    fires: { 'flowbus_forecasts{worker="0"}': '0x19 1', 'flowbus_forecasts{worker="1"}': '0x20' },
    quiet: { 'flowbus_forecasts{worker="0"}': '0x9 2x9 0' },
  },
  FlowbusUnreadResultsEvicted: {
    fires: { 'flowbus_archive_evicted_total{worker="0",result="unread"}': '0x18 5x1' },
    quiet: { 'flowbus_archive_evicted_total{worker="0",result="read"}': '0+100x20' },
  },
  FlowbusArchiveFailing: {
    fires: { 'flowbus_archive_lost_total{worker="1"}': '0x18 1x1' },
    quiet: { 'flowbus_archive_lost_total{worker="1"}': '0x4 9x15' },
  },
  FlowbusArchiveDamaged: {
    fires: { 'flowbus_archive_missing_tasks{mailbox="capability:a"}': '0x18 3x1' },
    quiet: { 'flowbus_archive_missing_tasks{mailbox="capability:a"}': '3x4 0x15' },
    labels: { mailbox: 'capability:a' },
    value: 3,
  },
  FlowbusDiskDamaged: {
    fires: { 'flowbus_damage_found_timestamp_seconds{worker="0"}': '0x15 900x4' },
    quiet: { 'flowbus_damage_found_timestamp_seconds{worker="0"}': '0x20' },
  },
  FlowbusTakeoversRepeat: {
    fires: { 'flowbus_mailbox_takeovers_total{worker="1"}': '0+1x20' },
    quiet: { 'flowbus_mailbox_takeovers_total{worker="1"}': '0x10 500x9' },
  },
  FlowbusMemoryShort: {
    fires: { 'flowbus_memory_pressure{worker="0"}': '0x18 1 0' },
    quiet: { 'flowbus_memory_pressure{worker="0"}': '0x4 2x5 0x9' },
  },
  FlowbusDeadLetters: {
    fires: { 'flowbus_mailbox_dead_total{worker="0",kind="poison-message"}': '0x18 1x1' },
    labels: { kind: 'poison-message' },
    quiet: { 'flowbus_mailbox_dead_total{worker="0",kind="poison-message"}': '0x4 9x15' },
  },
  FlowbusBreakerOpen: {
    fires: { 'flowbus_breakers_open{worker="0"}': '0x13 1x6' },
    quiet: { 'flowbus_breakers_open{worker="0"}': '0x16 1x3' },
  },
  FlowbusAgentIdContested: {
    fires: { 'flowbus_agents_replaced_total{worker="0"}': '0x16 5+5x3' },
    quiet: { 'flowbus_agents_replaced_total{worker="0"}': '0x18 1x1' },
  },
  FlowbusLatencyHigh: {
    // 5 % of the messages take over 64 ms, and in the quiet case 0.5 %.
    fires: { [bucket('0.001')]: '0+950x20', [bucket('0.064')]: '0+950x20', [bucket('+Inf')]: '0+1000x20' },
    quiet: { [bucket('0.001')]: '0+995x20', [bucket('0.064')]: '0+995x20', [bucket('+Inf')]: '0+1000x20' },
  },
  FlowbusLongTurns: {
    fires: { 'flowbus_long_turns_total{worker="1"}': '0+120x20' },
    labels: { worker: '1' },
    quiet: { 'flowbus_long_turns_total{worker="1"}': '0+30x20' },
  },
};
