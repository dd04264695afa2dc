// One member: a RawNode, driven as the documentation of the package raft describes.

package main

import (
	"io"
	"log"
	"strconv"

	"go.etcd.io/etcd/raft"
	pb "go.etcd.io/etcd/raft/raftpb"
)

const (
	appendBytesMax     = 1 << 20
	appendsInFlightMax = 64
)

type member struct {
	node    *raft.RawNode
	storage *storage
	timer   *electionTimer
	applied uint64
	// The confirmed reads that wait until their index is applied.
	reads []raft.ReadState
	// The effects of the current request.
	effects []effect
}

func start(s setup) *member {
	m := &member{storage: newStorage(s.Members)}
	for _, w := range s.Disk {
		m.storage.apply(w)
	}

	snapshot, err := m.storage.Snapshot()
	must(err)
	m.restore(snapshot)

	config := raft.Config{
		ID:              s.ID,
		ElectionTick:    s.ElectionTicks,
		HeartbeatTick:   s.HeartbeatTicks,
		Storage:         m.storage,
		Applied:         m.applied,
		MaxSizePerMsg:   appendBytesMax,
		MaxInflightMsgs: appendsInFlightMax,
		PreVote:         s.PreVote,
		CheckQuorum:     s.CheckQuorum,
		Logger:          &raft.DefaultLogger{Logger: log.New(io.Discard, "", 0)},
	}

	// The library limits only bytes, and always sends at least one entry.
	if s.AppendEntriesMax == 1 {
		config.MaxSizePerMsg = 1
	}

	m.node, err = raft.NewRawNode(&config)
	must(err)
	m.timer = newElectionTimer(m.node, s)
	return m
}

func (m *member) tick() {
	if m.leading() != nil {
		m.node.Tick()
	} else if m.timer.tick() {
		m.campaign()
	}
}

func (m *member) campaign() {
	must(m.node.Campaign())
	m.timer.reset()
}

func (m *member) startRead(number uint64) {
	m.node.ReadIndex([]byte(strconv.FormatUint(number, 10)))
}

// compact replaces the applied entries by a snapshot, and returns whether there were any.
func (m *member) compact(snapshot string) bool {
	if m.applied == m.storage.compactedIndex() {
		return false
	}

	m.persist(write{Compaction: &compaction{Index: m.applied, Data: snapshot}})
	return true
}

// leading returns the term in which the member is the leader, or nil.
func (m *member) leading() *uint64 {
	status := m.node.BasicStatus()
	if status.RaftState != raft.StateLeader {
		return nil
	}
	return &status.Term
}

// processReady turns the node's output into effects. They all wait for the disk, so no other
// member can notice that the node advances before its writes are durable.
func (m *member) processReady() {
	for m.node.HasReady() {
		ready := m.node.Ready()
		if w := writeOf(ready); !w.isEmpty() {
			m.persist(w)
		}
		m.emit(effect{"type": "wait_for_disk"})

		for _, message := range ready.Messages {
			m.send(message)
		}

		m.restore(ready.Snapshot)
		m.apply(ready.CommittedEntries)
		m.finishReads(ready.ReadStates)
		m.node.Advance(ready)
	}
}

func (m *member) persist(w write) {
	m.storage.apply(w)
	m.emit(effect{"type": "persist", "write": w})
}

func (m *member) send(message pb.Message) {
	bytes := len(message.Snapshot.Data)
	for _, entry := range message.Entries {
		bytes += entry.Size()
	}
	m.emit(effect{"type": "send", "to": message.To, "message": seal(message), "bytes": bytes})

	// Without a report, a leader would wait forever for the response to a lost snapshot.
	if message.Type == pb.MsgSnap {
		m.node.ReportSnapshot(message.To, raft.SnapshotFinish)
	}
}

// restore replaces the state by a snapshot, unless that is empty.
func (m *member) restore(snapshot pb.Snapshot) {
	if !raft.IsEmptySnap(snapshot) {
		m.applied = snapshot.Metadata.Index
		m.emit(effect{"type": "restore", "snapshot": string(snapshot.Data)})
	}
}

func (m *member) apply(entries []pb.Entry) {
	for _, entry := range entries {
		m.applied = entry.Index

		// The entry of a new leader is empty.
		if len(entry.Data) > 0 {
			m.emit(effect{"type": "commit", "command": string(entry.Data)})
		}
	}
}

// finishReads adds newly confirmed reads, and finishes all whose index is applied.
func (m *member) finishReads(confirmed []raft.ReadState) {
	var waiting []raft.ReadState
	for _, read := range append(m.reads, confirmed...) {
		if read.Index > m.applied {
			waiting = append(waiting, read)
			continue
		}

		number, err := strconv.ParseUint(string(read.RequestCtx), 10, 64)
		must(err)
		m.emit(effect{"type": "finish_read", "number": number})
	}
	m.reads = waiting
}

func (m *member) emit(e effect) {
	m.effects = append(m.effects, e)
}
