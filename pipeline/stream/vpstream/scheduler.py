"""Chooses the next tasks, fairly between owners and between the jobs of each owner. Pure: no I/O,
no clock.

No owner waits for the backlog of another. A short clip does not wait for a long film, nor a long
film for many short clips.
"""

from collections import Counter

# An owner or a job with at most this many tasks left is near its end: a short clip, or the last
# part of a long film.
NEAR = 12
# Weight of an owner or a job near its end; others have 1. It ends much sooner, and delays the
# others only a little.
NEAR_WEIGHT = 3
# At least one of this many picks is an owner or a job that is not near its end.
FAR_EVERY = 4


def choose(waiting, running, last, free, left=None, owners=None):
    """Picks up to `free` tasks. Returns [(job, task)] in the order picked.

    `waiting`: job → tasks that can run, in order. `running`: job → number of running tasks.
    `left`: job → number of unfinished tasks, if more than those in `waiting`.
    `last`: job or owner → number of its latest pick, absent if there was none.
    `owners`: job → owner. Without it, all jobs have the same owner.

    Each pick chooses an owner, then one of its jobs, by the same rule: the fewest running tasks for
    its weight; among equals, the one that was picked longest ago. Exception: one that is not near
    its end comes first after three picks of others.
    """
    left = {job: len(tasks) for job, tasks in waiting.items()} | (left or {})
    owners = {job: (owners or {}).get(job, "") for job in left | running}
    counts, remaining = Counter(running), Counter(left)
    for job, owner in owners.items():
        counts[owner] += running.get(job, 0)
        remaining[owner] += left.get(job, 0)
    turn = {name: last.get(name, -1) for name in (*waiting, *owners.values())}
    taken = Counter()
    number = max(turn.values(), default=-1)

    def first_of(names, able):
        """The next one of `able`. `names` also has those whose waiting tasks are all picked."""
        near = {name: remaining[name] <= NEAR for name in able}
        latest = max(turn[name] for name in names)
        overdue = (
            [name for name in able if not near[name] and latest - turn[name] >= FAR_EVERY - 1]
            if any(near.values())
            else []
        )
        if overdue:
            return min(overdue, key=lambda name: (turn[name], name))
        # Plus one, so that weights count even if nothing runs.
        return min(
            able,
            key=lambda name: (
                (counts[name] + 1) / (NEAR_WEIGHT if near[name] else 1),
                turn[name],
                name,
            ),
        )

    chosen = []
    while len(chosen) < free:
        able = [job for job in waiting if taken[job] < len(waiting[job])]
        if not able:
            break
        owner = first_of({owners[job] for job in waiting}, {owners[job] for job in able})
        job = first_of(
            [job for job in waiting if owners[job] == owner],
            [job for job in able if owners[job] == owner],
        )
        chosen.append((job, waiting[job][taken[job]]))
        taken[job] += 1
        number += 1
        for name in (owner, job):
            counts[name] += 1
            turn[name] = number
    return chosen
