"""A lab's stores under virtual time, with hostd's own layout, count and rules for deleting.

Saves, reads, evictions, collections and repairs are generators that yield wherever a message
travels, and a seed interleaves them. Disks are sets. A few contents recur, so that writers collide.
"""

import random
from collections import Counter

from hostd.fs.reclaim.partitions import partition_of
from hostd.fs.reclaim.rules import DeletionRules, Sweep
from hostd.peer.storage.layout import assign, holders_first, next_holders
from hostd.peer.storage.placement import Placement
from hostd.peer.storage.tally import Conditions, tally
from hostd.store.files.storage_layout import Layout

GRACE_S, STEP_S = 3_600, 0.01
WRITERS = ("first", "second", "third")


class Host:
    def __init__(self, name, rules, capacity):
        self.name, self.rules, self.capacity = name, rules, capacity
        self.blobs = {}
        """When each was last used."""
        self.uncounted = set()
        """The model's own record of what was fetched without room."""
        self.is_up, self.is_full = True, False


class World:
    def __init__(self, seed, *, hosts=50, rules=DeletionRules):
        self.dice, self.new_rules, self.now_s = random.Random(seed), rules, 0.0
        self.replicas = self.dice.choice((2, 2, 3))
        self.contents = [
            f"blake3:{self.dice.randbytes(32).hex()}" for _ in range(self.dice.choice((2, 4, 8)))
        ]
        self.hosts, self.placements, self.running, self.named = {}, [], {}, {}
        self.relied_on = {}
        """For each writer, the copies that were acknowledged for a save that it has yet to name."""
        self.destroyed = Counter()
        """Copies of each blob that went with a disk, or as garbage."""
        self.events = Counter()
        for _ in range(hosts):
            self.add_host()
        self.lay_out()

    def add_host(self):
        name = f"ho-{self.dice.getrandbits(48):012x}"
        self.hosts[name] = Host(name, self.new_rules(), self.dice.choice((1, 1, 2, 4, 16)))

    def lay_out(self):
        capacities = {name: host.capacity for name, host in self.hosts.items()}
        earlier = self.placements[-1].layout.owners if self.placements else ()
        owners = assign(earlier, capacities, self.replicas)
        layout = Layout(replicas=self.replicas, capacities=capacities, owners=owners)
        self.placements.append(Placement(layout, set(capacities), None))

    def order(self, blob):
        """Hosts may not have heard of the newest layout."""
        return self.dice.choice(self.placements[-2:]).order(partition_of(blob))

    def holders(self, blob):
        return [host for host in self.hosts.values() if blob in host.blobs]

    def reach(self, name):
        host = self.hosts.get(name)
        return host if host is not None and host.is_up else None

    def take(self, name, blob, writer=None):
        if (host := self.reach(name)) is None:
            return False
        if host.is_full and (blob not in host.blobs or host.rules.is_borrowed(blob)):
            return False
        if not any(each.is_up for each in self.holders(blob)):
            return False
        if writer is not None:
            host.rules.hold(blob, writer, self.now_s)
            self.relied_on[writer].add((name, blob))
        host.rules.keep(blob)
        host.uncounted.discard(blob)
        host.blobs[blob] = self.now_s
        self.events["taken", name, blob] += 1
        return True

    def delete(self, host, blob):
        del host.blobs[blob]
        host.uncounted.discard(blob)
        host.rules.forget(blob)

    # --- what hosts do -----------------------------------------------------------------------------

    def save(self, writer, host, blob):
        earlier, self.relied_on[writer] = self.named.get(writer), set()
        host.blobs[blob] = self.now_s
        held = yield from self.likely_holders(host, blob)
        order, holders, unable = holders_first(self.order(blob), held), set(), set()
        destroyed = self.destroyed[blob]
        while targets := next_holders(order, holders, unable, self.replicas):
            for name in targets:
                yield
                (holders if self.take(name, blob, writer) else unable).add(name)
            if not any(each.is_up for each in self.holders(blob)):
                break
        if len(holders) == self.replicas:
            left = sum(blob not in each.uncounted for each in self.holders(blob))
            assert left + self.destroyed[blob] - destroyed >= self.replicas, "too few copies count"
            owners = self.placements[-1].owners(partition_of(blob))
            self.events["acknowledged by others"] += not holders <= set(owners)
        if earlier not in (None, blob):
            yield
            for each in self.holders(earlier):
                each.rules.replace(earlier, writer, self.now_s)
        yield
        yield
        self.named[writer] = blob
        del self.relied_on[writer]

    def likely_holders(self, host, blob):
        """Return the hosts whose copies a writer tries to rely on. They may be gone by then."""
        if self.dice.random() < 0.2:  # A small write goes straight to its owners.
            return set()
        held = set() if host.is_full else {host.name}
        follower = self.dice.choice(list(self.hosts.values()))
        if self.dice.random() < 0.5 and follower.is_up and not follower.is_full:
            follower.blobs[blob] = self.now_s  # An upload was streamed there.
            held.add(follower.name)
        if self.dice.random() < 0.5:
            held.update(each.name for each in self.holders(blob) if each.is_up)
        yield
        return held

    def pass_on(self, blob):
        """A host that needs room has the owners take a copy that counts."""
        order, holders, unable = self.order(blob), set(), set()
        while targets := next_holders(order, holders, unable, self.replicas):
            for name in targets:
                yield
                (holders if self.take(name, blob) else unable).add(name)
        self.events["passed on"] += 1

    def make_room(self, host, blob, **pressure):
        yield from self.evict(host, blob, **pressure)
        if blob in host.blobs and self.dice.random() < 0.3:
            yield from self.pass_on(blob)
            yield from self.evict(host, blob, **pressure)

    def read(self, host, blob):
        if blob not in host.blobs and any(each.is_up for each in self.holders(blob)):
            if host.is_full:
                host.rules.borrow([blob])
                host.uncounted.add(blob)
            host.blobs[blob] = self.now_s

    def evict(self, host, blob, *, of_any_host, is_last_resort):
        destroyed, taken, confirmed = self.destroyed[blob], self.events["taken", host.name, blob], 0
        host.rules.begin_dropping([blob])
        for name in self.order(blob):
            if confirmed == self.replicas or (name == host.name and not of_any_host):
                break
            if name != host.name and (other := self.reach(name)) and blob in other.blobs:
                may_confirm = other.rules.may_confirm(blob)
                yield
                confirmed += (
                    may_confirm and blob in other.blobs and not other.rules.is_borrowed(blob)
                )
        yield
        if blob in host.blobs and host.rules.may_drop(
            blob, confirmed=confirmed, copies=self.replicas, is_last_resort=is_last_resort
        ):
            required = 1 if is_last_resort and blob in host.uncounted else self.replicas
            self.delete(host, blob)
            left = sum(blob not in each.uncounted for each in self.holders(blob))
            assert left + self.destroyed[blob] - destroyed >= required, "too few copies are left"
            assert self.events["taken", host.name, blob] == taken, "a copy went as it was taken on"
            self.events["evicted"] += 1
        host.rules.begin_dropping(())

    def collect(self, host):
        sweep = Sweep(self.now_s, GRACE_S)
        host.rules.expire(self.now_s)
        yield
        needed = set(self.named.values())
        for blob in list(host.blobs):
            yield
            yield
            used_at_s = host.blobs.get(blob)
            if used_at_s is not None and host.rules.is_garbage(
                blob, sweep, is_needed=blob in needed, used_at_s=used_at_s
            ):
                assert blob not in needed, "needed content was collected"
                assert self.events["secured", host.name, blob] <= sweep.began_s, (
                    "a save lost a copy"
                )
                self.delete(host, blob)
                self.destroyed[blob] += 1
                self.events["collected"] += 1

    def count(self, blob, rebooting=()):
        held = {name: host.blobs for name, host in self.hosts.items() if host.is_up}
        full = {name: 1 for name, host in self.hosts.items() if host.is_full}
        conditions = Conditions(placement=self.placements[-1], full=full, rebooting=rebooting)
        found = tally(partition_of(blob), {blob: 1}, held, None, conditions)
        copies = sum(host.is_up for host in self.holders(blob))
        assert found.bytes["lost"] == (copies == 0), "the count of lost content is wrong"
        assert found.bytes["lacking"] == (0 < copies < self.replicas), "the count is wrong"
        return found

    def repair(self, rebooting=()):
        counts = [self.count(blob, rebooting) for blob in sorted(set(self.named.values()))]
        for move in sorted(move for each in counts for move in each.moves):
            yield
            self.events["repaired"] += self.take(move.host, move.name)

    # --- the story ---------------------------------------------------------------------------------

    def tell(self, steps=400):
        for _ in range(steps):
            self.now_s += STEP_S
            if self.running and self.dice.random() < 0.7:
                keys = list(self.running)
                (key,) = self.dice.choices(keys, [self.running[each][1] for each in keys])
                if next(self.running[key][0], "ended"):
                    del self.running[key]
            else:
                self.begin_something()
            for copies in self.relied_on.values():
                for name, blob in copies:
                    self.events["secured", name, blob] = self.now_s + STEP_S
        return self.settle()

    def begin(self, key, work):
        """Some work is a hundred times as slow as other work."""
        self.running.setdefault(key, (work, self.dice.choice((1, 10, 100))))

    def begin_something(self):
        dice, blob = self.dice, self.dice.choice(self.contents)
        anybody = dice.choice(list(self.hosts.values()))
        holder, roll = dice.choice(self.holders(blob) or [anybody]), dice.random()
        if roll < 0.2:
            self.begin((writer := dice.choice(WRITERS), None), self.save(writer, anybody, blob))
        elif roll < 0.3:
            anybody.is_full = dice.random() < 0.4
            self.read(anybody, blob)
        elif roll < 0.6:
            hard = dice.random()
            work = self.make_room(holder, blob, of_any_host=hard > 0.3, is_last_resort=hard > 0.6)
            self.begin(("evict", holder.name), work)
        elif roll < 0.8:
            self.begin(("collect", holder.name), self.collect(holder))
        elif roll < 0.86:
            rebooting = [
                name for name, e in self.hosts.items() if not e.is_up and dice.random() < 0.5
            ]
            self.begin(("repair", None), self.repair(rebooting))
        elif roll < 0.91:
            holder.is_full = not holder.is_full
        elif roll < 0.94:
            holder.is_up = not holder.is_up
        elif roll < 0.955:
            self.replace_host(holder)
        elif not self.relied_on:  # A writer names its save within the grace period.
            self.now_s += 2 * GRACE_S

    def replace_host(self, host):
        self.events["died in a repair"] += ("repair", None) in self.running
        self.destroyed.update(host.blobs.keys())
        host.blobs.clear()
        del self.hosts[host.name]
        self.add_host()
        self.lay_out()

    def settle(self):
        """Without further faults, the owners end up with what is named, and nobody with more."""
        for work, _ in self.running.values():
            list(work)
        del self.placements[:-1]
        named = {blob for blob in self.named.values() if self.holders(blob)}
        for host in self.hosts.values():
            host.is_up, host.is_full, host.uncounted, host.rules = (
                True,
                False,
                set(),
                self.new_rules(),
            )
        list(self.repair())
        self.now_s += 2 * GRACE_S
        for host in self.hosts.values():
            list(self.collect(host))
            for blob in list(host.blobs):
                list(self.evict(host, blob, of_any_host=False, is_last_resort=False))
        for blob in self.contents:
            owners = self.placements[-1].owners(partition_of(blob)) if blob in named else ()
            assert {host.name for host in self.holders(blob)} == set(owners), "copies are misplaced"
        return self.events
