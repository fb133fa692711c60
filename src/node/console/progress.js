// Finds the members that still send heartbeats, but no longer keep up with the log.

/** @import { Member, Status } from "./types.js" */

/** A member is stalled if it lacks an entry this long after the observer had applied it. */
const STALLED_AFTER_MS = 2000;

/**
 * For each member that is behind, the index that it has to reach and since when. A stalled member stays so until it
 * reaches such an index in time.
 * @type {Map<number, { index: number, since: number, isStalled: boolean }>}
 */
const targets = new Map();

/** @param {Status} observer @param {Member[]} members @param {Map<number, Status>} statuses */
export function stalledMembers(observer, members, statuses) {
  const [now, index] = [performance.now(), observer.log.applied];
  for (const id of targets.keys()) if (!members.some(member => member.token_id === id)) targets.delete(id);
  for (const { token_id: id, applied: reported, last_heard_ms: heardMs, state, muted } of members) {
    const [own, target] = [statuses.get(id), targets.get(id)];
    const applied = own?.log.applied ?? reported;
    // A heartbeat shows the member's index at the time when it was sent.
    const knownAt = own ? now : now - (heardMs ?? 0);
    if (state !== "ALIVE" || muted || applied >= index) targets.delete(id);
    else if (!target) targets.set(id, { index, since: now, isStalled: false });
    else if (applied < target.index) target.isStalled ||= knownAt - target.since > STALLED_AFTER_MS;
    else {
      const wasLate = knownAt - target.since > STALLED_AFTER_MS;
      targets.set(id, { index, since: now, isStalled: target.isStalled && wasLate });
    }
  }
  return [...targets].filter(([, target]) => target.isStalled).map(([id]) => id);
}
