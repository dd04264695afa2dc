// A member's storage, and the writes from which a restart rebuilds it.

package main

import (
	"go.etcd.io/etcd/raft"
	pb "go.etcd.io/etcd/raft/raftpb"
)

// storage is a MemoryStorage that plays the page cache, for a fixed set of voters.
type storage struct {
	*raft.MemoryStorage
	voters pb.ConfState
}

// write is one atomic write: the durable part of a Ready, or a compaction.
type write struct {
	Snapshot   *pb.Snapshot  `json:"snapshot,omitempty"`
	Entries    []pb.Entry    `json:"entries,omitempty"`
	HardState  *pb.HardState `json:"hard_state,omitempty"`
	Compaction *compaction   `json:"compaction,omitempty"`
}

// compaction is a member's own snapshot. Unlike a leader's, it keeps the entries after Index.
type compaction struct {
	Index uint64 `json:"index"`
	Data  string `json:"data"`
}

func newStorage(members uint64) *storage {
	s := &storage{MemoryStorage: raft.NewMemoryStorage()}
	for id := uint64(1); id <= members; id++ {
		s.voters.Voters = append(s.voters.Voters, id)
	}
	return s
}

// InitialState adds the voters, which MemoryStorage knows only from a snapshot.
func (s *storage) InitialState() (pb.HardState, pb.ConfState, error) {
	hardState, _, err := s.MemoryStorage.InitialState()
	return hardState, s.voters, err
}

func (s *storage) compactedIndex() uint64 {
	first, err := s.FirstIndex()
	must(err)
	return first - 1
}

func (s *storage) apply(w write) {
	if w.Snapshot != nil {
		must(s.ApplySnapshot(*w.Snapshot))
	}
	must(s.Append(w.Entries))
	if w.HardState != nil {
		must(s.SetHardState(*w.HardState))
	}

	if w.Compaction != nil {
		_, err := s.CreateSnapshot(w.Compaction.Index, &s.voters, []byte(w.Compaction.Data))
		must(err)
		must(s.Compact(w.Compaction.Index))
	}
}

func writeOf(ready raft.Ready) write {
	w := write{Entries: ready.Entries}
	if !raft.IsEmptySnap(ready.Snapshot) {
		w.Snapshot = &ready.Snapshot
	}
	if !raft.IsEmptyHardState(ready.HardState) {
		w.HardState = &ready.HardState
	}
	return w
}

func (w write) isEmpty() bool {
	return w.Snapshot == nil && len(w.Entries) == 0 && w.HardState == nil && w.Compaction == nil
}
