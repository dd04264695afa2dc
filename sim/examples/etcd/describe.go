// Messages and a member's state, in the form that the viewer shows.

package main

import (
	"fmt"

	"go.etcd.io/etcd/raft"
	pb "go.etcd.io/etcd/raft/raftpb"
)

// envelope is a message in the library's encoding, with a description for the trace.
type envelope struct {
	Kind string `json:"kind"`
	Term uint64 `json:"term"`
	Text string `json:"text"`
	Data []byte `json:"data"`
}

type state struct {
	Role   string   `json:"role"`
	Term   uint64   `json:"term"`
	Leader *uint64  `json:"leader"`
	Start  uint64   `json:"start"`
	Log    []uint64 `json:"log,omitempty"`
	Commit uint64   `json:"commit"`
}

var kinds = map[pb.MessageType]string{
	pb.MsgPreVote:       "pre-vote",
	pb.MsgPreVoteResp:   "pre-voted",
	pb.MsgVote:          "vote",
	pb.MsgVoteResp:      "voted",
	pb.MsgApp:           "append",
	pb.MsgAppResp:       "appended",
	pb.MsgHeartbeat:     "heartbeat",
	pb.MsgHeartbeatResp: "heartbeat-ack",
	pb.MsgSnap:          "snapshot",
}

var roles = map[raft.StateType]string{
	raft.StateFollower:     "follower",
	raft.StatePreCandidate: "pre-candidate",
	raft.StateCandidate:    "candidate",
	raft.StateLeader:       "leader",
}

func seal(message pb.Message) envelope {
	data, err := message.Marshal()
	must(err)

	kind, isKnown := kinds[message.Type]
	if !isKnown {
		kind = message.Type.String()
	}
	if message.Reject {
		kind = "rejected"
	}

	entries := len(message.Entries)
	text := fmt.Sprintf("index=%d entries=%d commit=%d", message.Index, entries, message.Commit)
	return envelope{Kind: kind, Term: message.Term, Text: text, Data: data}
}

func (e envelope) open() pb.Message {
	var message pb.Message
	must(message.Unmarshal(e.Data))
	return message
}

func (m *member) describe() *state {
	status := m.node.BasicStatus()
	result := &state{
		Role:   roles[status.RaftState],
		Term:   status.Term,
		Start:  m.storage.compactedIndex(),
		Commit: status.Commit,
	}
	if status.Lead != raft.None {
		result.Leader = &status.Lead
	}

	last, err := m.storage.LastIndex()
	must(err)
	for index := result.Start + 1; index <= last; index++ {
		term, err := m.storage.Term(index)
		must(err)
		result.Log = append(result.Log, term)
	}
	return result
}
