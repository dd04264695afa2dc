"""Raft in plain Python: elections, replication and linearizable reads.

    holm-sim check -- python3 sim/examples/raft.py

The manual's page "Protocol format" describes the requests and the responses. Section numbers refer
to the Raft paper. To debug, print to sys.stderr, which appears in the trace.
"""

import json
import random
import sys
from typing import Any

Json = dict[str, Any]


class Follower:
    """What a leader knows of another member."""

    def __init__(self, sent_after: int) -> None:
        self.sent_after = sent_after  # the index after which the next append begins
        self.matched = 0  # the last index that is known to equal the leader's
        self.round = 0  # the latest round of appends that it has answered


class Member:
    """One member, from its start to its next crash. Log indexes begin at 1."""

    def __init__(self, setup: Json) -> None:
        self.setup = setup
        self.id: int = setup["id"]
        self.peers = [peer for peer in range(1, setup["members"] + 1) if peer != self.id]
        self.random = random.Random(setup["seed"])
        self.effects: list[Json] = []

        # The durable state. All logs begin with the same entry, so every append has a predecessor.
        self.term = 1
        self.vote: int | None = None
        self.log: list[Json] = [{"term": 1}]
        for write in setup["disk"]:
            self.apply(write)

        self.role = "follower"
        self.leader: int | None = None
        self.commit = 1
        self.votes: set[int] = set()
        self.followers: dict[int, Follower] = {}
        self.round = 0
        self.reads: dict[int, int] = {}  # for each waiting read, the round that must confirm it
        self.reset_election_timer()

    def handle(self, request: Json) -> Json:
        response: Json = {}
        match request["type"]:
            case "start":
                response["version"] = 1
            case "tick":
                self.tick()
            case "receive":
                self.receive(request["from"], request["message"])
            case "propose":
                self.append({"term": self.term, "command": request["command"]})
            case "read":
                self.reads[request["number"]] = self.round + 1
                self.broadcast()
            case "campaign":
                self.campaign()
                response["accepted"] = True
            case "describe":
                response["state"] = self.describe()

        response["leading"] = self.term if self.role == "leader" else None
        response["effects"] = self.effects
        self.effects = []
        return response

    def describe(self) -> Json:
        state = {"role": self.role, "term": self.term, "leader": self.leader, "commit": self.commit}
        return state | {"log": [entry["term"] for entry in self.log]}

    def tick(self) -> None:
        self.timer -= 1
        if self.timer <= 0 and self.role == "leader":
            self.broadcast()
        elif self.timer <= 0:
            self.campaign()

    def receive(self, sender: int, message: Json) -> None:
        # §5.1: a later term ends this one, and the leader of an earlier term must learn of it.
        if message["term"] > self.term:
            self.enter_term(message["term"], vote=None)
        if message["term"] < self.term:
            if message["kind"] in ("append", "heartbeat"):
                self.send(sender, "rejected", retry_after=message["after"], round=0)
            return

        match message["kind"]:
            case "vote":
                self.on_vote_request(sender, message)
            case "voted" if self.role == "candidate":
                self.on_vote(sender)
            case "append" | "heartbeat":
                self.on_append(sender, message)
            case "appended" | "rejected" if self.role == "leader":
                self.on_append_response(sender, message)

    # Elections (§5.2).

    def reset_election_timer(self) -> None:
        low = self.setup["election_ticks"]
        high = max(low, self.setup["election_ticks_max"] - 1)
        self.timer: int = self.random.randint(low, high)

    def enter_term(self, term: int, vote: int | None) -> None:
        if self.role == "leader":
            self.reset_election_timer()
        self.role = "follower"
        self.leader = None
        self.reads = {}
        self.save({"term": term, "vote": vote})

    def campaign(self) -> None:
        self.enter_term(self.term + 1, vote=self.id)
        self.role = "candidate"
        self.votes = set()
        self.reset_election_timer()
        for peer in self.peers:
            self.send(peer, "vote", last_term=self.term_at(len(self.log)), last=len(self.log))
        self.on_vote(self.id)

    def on_vote_request(self, candidate: int, request: Json) -> None:
        # §5.4.1: only a candidate with every committed entry may win.
        own_log = (self.term_at(len(self.log)), len(self.log))
        is_up_to_date = (request["last_term"], request["last"]) >= own_log
        if is_up_to_date and self.vote in (None, candidate):
            self.save({"term": self.term, "vote": candidate})
            self.reset_election_timer()
            self.send(candidate, "voted")

    def on_vote(self, voter: int) -> None:
        self.votes.add(voter)
        if self.is_majority(len(self.votes)):
            self.role = "leader"
            self.leader = self.id
            self.followers = {peer: Follower(sent_after=len(self.log)) for peer in self.peers}

            # §5.4.2: only an entry of its own term lets a leader commit the earlier ones.
            self.append({"term": self.term})

    def is_majority(self, count: int) -> bool:
        return 2 * count > len(self.peers) + 1

    # The leader (§5.3).

    def append(self, entry: Json) -> None:
        self.save({"after": len(self.log), "entries": [entry]})
        self.broadcast()

    def broadcast(self) -> None:
        self.round += 1
        self.timer = self.setup["heartbeat_ticks"]
        for peer in self.peers:
            self.replicate(peer)

        # A sole member gets no responses.
        self.advance_commit()
        self.finish_reads()

    def replicate(self, peer: int) -> None:
        after = self.followers[peer].sent_after
        entries = self.log[after : after + self.setup["append_entries_max"]]
        fields: Json = {"after": after, "after_term": self.term_at(after), "entries": entries}
        kind = "append" if entries else "heartbeat"
        self.send(peer, kind, **fields, commit=self.commit, round=self.round)

    def on_append_response(self, peer: int, response: Json) -> None:
        follower = self.followers[peer]
        follower.round = max(follower.round, response["round"])

        # Responses may be late or duplicated, so only news causes another append.
        before = follower.sent_after
        if response["kind"] == "appended":
            follower.matched = max(follower.matched, response["matched"])
            follower.sent_after = max(before, follower.matched)
        else:
            follower.sent_after = max(follower.matched, min(before, response["retry_after"]))
        if follower.sent_after != before and follower.sent_after < len(self.log):
            self.replicate(peer)

        self.advance_commit()
        self.finish_reads()

    def advance_commit(self) -> None:
        for index in range(self.commit + 1, len(self.log) + 1):
            copies = 1 + sum(follower.matched >= index for follower in self.followers.values())

            # §5.4.2: a later leader may overwrite an earlier term's entry, even on a majority.
            if self.is_majority(copies) and self.term_at(index) == self.term:
                self.commit_up_to(index)

    def finish_reads(self) -> None:
        # Thesis §6.4: a leader must know all commits, and that it still led after the read began.
        if self.term_at(self.commit) != self.term:
            return
        for number, needed in list(self.reads.items()):
            confirmed = 1 + sum(follower.round >= needed for follower in self.followers.values())
            if self.is_majority(confirmed):
                self.effects.append({"type": "finish_read", "number": number})
                del self.reads[number]

    # The follower (§5.3).

    def on_append(self, leader: int, request: Json) -> None:
        self.role = "follower"
        self.leader = leader
        self.reset_election_timer()

        after = request["after"]
        if self.term_at(after) != request["after_term"]:
            retry_after = min(len(self.log), after - 1)
            self.send(leader, "rejected", retry_after=retry_after, round=request["round"])
            return

        # A late append must not remove what a later one has added, so only a conflict truncates.
        for index, entry in enumerate(request["entries"], start=after + 1):
            if self.term_at(index) != entry["term"]:
                self.save({"after": index - 1, "entries": [entry]})

        matched = after + len(request["entries"])
        self.commit_up_to(min(request["commit"], matched))
        self.send(leader, "appended", matched=matched, round=request["round"])

    # The log, the disk and the network.

    def term_at(self, index: int) -> int:
        return self.log[index - 1]["term"] if index <= len(self.log) else 0

    def commit_up_to(self, index: int) -> None:
        for entry in self.log[self.commit : index]:
            if "command" in entry:
                self.effects.append({"type": "wait_for_disk"})
                self.effects.append({"type": "commit", "command": entry["command"]})
        self.commit = max(self.commit, index)

    def apply(self, write: Json) -> None:
        if "entries" in write:
            self.log[write["after"] :] = write["entries"]
        else:
            self.term = write["term"]
            self.vote = write["vote"]

    def save(self, write: Json) -> None:
        self.apply(write)
        self.effects.append({"type": "persist", "write": write})

    def send(self, to: int, kind: str, **fields: object) -> None:
        # A message may promise anything that was saved before it, so it waits for the disk.
        message = {"kind": kind, "term": self.term, **fields}
        size = len(json.dumps(fields["entries"])) if kind == "append" else 0
        self.effects.append({"type": "wait_for_disk"})
        self.effects.append({"type": "send", "to": to, "message": message, "bytes": size})


def main() -> None:
    for line in sys.stdin:
        request = json.loads(line)
        if request["type"] == "start":
            member = Member(request)
        print(json.dumps(member.handle(request)), flush=True)


if __name__ == "__main__":
    main()
