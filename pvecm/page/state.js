// The state of this node and its cluster, as the API reports it.

import { ApiError, get, Unreachable } from './api.js';

/**
 * @typedef {{to: string, up: boolean, latency_ms?: number | null}} Link
 * @typedef {{node_id: number, name: string | null, address: string | null, votes: number,
 *   local: boolean, online: boolean, links: Record<string, Link>,
 *   qdevice: {name: string, votes: number, alive: boolean} | null}} ClusterNode
 * @typedef {{quorum: string, missing: string[], links: string[], possible: string[]}} Summary
 * @typedef {{expected: number, total: number, needed: number}} Votes
 * @typedef {{title: string, is_failure: boolean, what: string, remedy: string}} Note
 * @typedef {object} State
 * @property {string} node Name of this node.
 * @property {string | null} cluster Name of its cluster.
 * @property {string | null} problem Why nothing else is known.
 * @property {boolean} mounted Whether /etc/pve is mounted.
 * @property {boolean} quorate
 * @property {Votes} votes
 * @property {ClusterNode[]} nodes
 * @property {Summary} summary
 * @property {Note[]} notes On replication, such as open conflicts; the most urgent first.
 * @property {{host: string, state: string} | null} device The server with an external vote.
 */

const NO_VOTES = { expected: 0, total: 0, needed: 0 };
const NO_SUMMARY = { quorum: '', missing: [], links: [], possible: [] };

/**
 * @param {State | null} last The previous state, whose names stay known if the node fails.
 * @returns {Promise<State>}
 */
export async function readState(last) {
  const unknown = {
    node: last?.node ?? location.hostname,
    cluster: last?.cluster ?? null,
    problem: null,
    mounted: true,
    quorate: false,
    votes: NO_VOTES,
    nodes: [],
    summary: NO_SUMMARY,
    notes: [],
    device: null,
  };
  try {
    /** @type {{type: string, name: string, local?: number}[]} */
    const entries = await get('/cluster/status');
    const node = entries.find((entry) => entry.local)?.name ?? unknown.node;
    const cluster = entries.find((entry) => entry.type === 'cluster')?.name ?? null;
    if (cluster === null) return { ...unknown, node, cluster, quorate: true };
    const found = await get('/pvecm/status');
    const hasDevice = found.nodes?.some((/** @type {ClusterNode} */ other) => other.qdevice);
    const device = hasDevice ? await get('/cluster/config/qdevice') : {};
    return {
      node,
      cluster,
      problem: found.error ?? null,
      mounted: found.mounted,
      quorate: found.quorum?.quorate ?? false,
      votes: found.votes ?? NO_VOTES,
      nodes: found.nodes ?? [],
      summary: found.words ?? NO_SUMMARY,
      notes: found.replication?.notes ?? [],
      device: device.State ? { host: device['QNetd host'], state: device.State } : null,
    };
  } catch (failure) {
    const isKnown = failure instanceof Unreachable || failure instanceof ApiError;
    if (!isKnown || (failure instanceof ApiError && failure.status === 401)) throw failure;
    return { ...unknown, problem: failure.message };
  }
}

/**
 * The state in a word for the header and a sentence for the overview.
 * @param {State} state
 * @returns {{level: 'ok' | 'warn' | 'fail' | 'unknown', text: string, sentence: string}}
 */
export function condition(state) {
  const { node, cluster, nodes } = state;
  const offline = nodes.filter((other) => !other.online);
  const [note] = state.notes;
  if (note?.is_failure) {
    return { level: 'fail', text: note.title, sentence: `${node}: ${note.title.toLowerCase()}` };
  }
  if (state.problem) return { level: 'fail', text: 'Not available', sentence: state.problem };
  if (!state.mounted) {
    return { level: 'fail', text: 'Not mounted', sentence: `/etc/pve is not mounted on ${node}` };
  }
  if (!cluster) {
    return { level: 'unknown', text: 'Standalone', sentence: `${node} is not in a cluster` };
  }
  if (!state.quorate) {
    const isIsolated = nodes.length > 1 && offline.length === nodes.length - 1;
    return isIsolated
      ? { level: 'fail', text: 'Isolated', sentence: `${node} is isolated and read-only` }
      : { level: 'fail', text: 'Read-only', sentence: `${cluster} has no quorum and is read-only` };
  }
  if (offline.length > 0) {
    const names = offline.map((other) => other.name ?? `node ${other.node_id}`).join(', ');
    const text = offline.length === 1 ? '1 node offline' : `${offline.length} nodes offline`;
    return { level: 'warn', text, sentence: `${cluster} continues without ${names}` };
  }
  if (state.summary.links.length > 0) {
    return { level: 'warn', text: 'Link problem', sentence: `${cluster} has a link problem` };
  }
  if (note) {
    return { level: 'warn', text: note.title, sentence: `${cluster}: ${note.title.toLowerCase()}` };
  }
  const count = nodes.length === 1 ? 'The node' : `All ${nodes.length} nodes`;
  return { level: 'ok', text: 'Healthy', sentence: `${count} of ${cluster} online` };
}
