// The state of this node and its cluster, as the API reports it.

import { ApiError, get, Unreachable } from './api.js';

/**
 * @typedef {import('./element.js').Advice} Advice
 * @typedef {{to: string, up: boolean, latency_ms?: number | null}} Link
 * @typedef {{node_id: number, name: string | null, address: string | null, votes: number,
 *   local: boolean, online: boolean, links: Record<string, Link>,
 *   qdevice: {name: string, votes: number, casts_vote: boolean} | null}} ClusterNode
 * @typedef {{quorum: string, missing: string[], links: string[], advice: Advice[]}} Summary
 * @typedef {{expected: number, total: number, needed: number}} Votes
 * @typedef {{kind: string, node: string, what: string, advice: Advice}} Problem
 * @typedef {{id: number, mounted: boolean, writable: boolean | null, in_sync: boolean | null,
 *   version: string | null, last_seen: number | null, marks: string[]}} Daemon
 * @typedef {{level: 'ok' | 'warn' | 'fail', title: string, sentence: string, problems: Problem[],
 *   nodes: Daemon[], asleep: number[]}} Health
 * @typedef {object} State
 * @property {string} node Name of this node.
 * @property {string | null} cluster Name of its cluster.
 * @property {string | null} problem Why nothing else is known.
 * @property {boolean} quorate False while the node waits for changes that it may have missed.
 * @property {Votes} votes
 * @property {ClusterNode[]} nodes
 * @property {Summary} summary
 * @property {Health | null} health The verdict of 'pvecm status'.
 * @property {{host: string, state: string} | null} device The server with an external vote.
 */

const NO_VOTES = { expected: 0, total: 0, needed: 0 };
const NO_SUMMARY = { quorum: '', missing: [], links: [], advice: [] };

/**
 * @param {State | null} last The previous state, whose names stay known if the node fails.
 * @returns {Promise<State>}
 */
export async function readState(last) {
  const unknown = {
    node: last?.node ?? location.hostname,
    cluster: last?.cluster ?? null,
    problem: null,
    quorate: false,
    votes: NO_VOTES,
    nodes: [],
    summary: NO_SUMMARY,
    health: null,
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
      quorate: (found.quorum?.quorate ?? false) && !found.replication?.waits_for?.length,
      votes: found.votes ?? NO_VOTES,
      nodes: found.nodes ?? [],
      summary: found.words ?? NO_SUMMARY,
      health: found.health ?? null,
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
  const { node, health, problem } = state;
  if (health) return { level: health.level, text: health.title, sentence: health.sentence };
  if (problem) return { level: 'fail', text: 'Not available', sentence: problem };
  return { level: 'unknown', text: 'Standalone', sentence: `${node} is not in a cluster` };
}
