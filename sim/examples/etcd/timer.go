// An election timer that the seed controls.

package main

import (
	"math/rand"
	"reflect"

	"go.etcd.io/etcd/raft"
)

// electionTimer replaces the library's timeout, which comes from a private generator that is
// seeded with the time. The library still counts the ticks, and decides when that count restarts.
type electionTimer struct {
	node *raft.RawNode
	// The library's count, which it does not export.
	elapsed reflect.Value
	// The count at which the timer expires.
	deadline    int64
	random      *rand.Rand
	ticksMin    int64
	spreadTicks int64
}

func newElectionTimer(node *raft.RawNode, s setup) *electionTimer {
	core := reflect.ValueOf(node).Elem().FieldByName("raft").Elem()
	return &electionTimer{
		node:        node,
		elapsed:     core.FieldByName("electionElapsed"),
		random:      rand.New(rand.NewSource(s.Seed)),
		ticksMin:    int64(s.ElectionTicks),
		spreadTicks: int64(s.ElectionTicksMax - s.ElectionTicks),
	}
}

// tick advances the clock of a member that does not lead, and returns whether it should campaign.
func (t *electionTimer) tick() bool {
	if t.elapsed.Int() == 0 {
		t.reset()
	}

	// Unlike Tick, this never starts a campaign.
	t.node.TickQuiesced()
	return t.elapsed.Int() >= t.deadline
}

// reset draws a new timeout, which begins now.
func (t *electionTimer) reset() {
	t.deadline = t.elapsed.Int() + t.ticksMin
	if t.spreadTicks > 0 {
		t.deadline += t.random.Int63n(t.spreadTicks)
	}
}
