// Command etcd lets `holm-sim check` test etcd's Raft library. On Debian 12, in this directory:
//
//	apt-get install golang-go golang-etcd-server-dev
//	GO111MODULE=off GOPATH=/usr/share/gocode go build -o /tmp/etcd-member
//	holm-sim check -- /tmp/etcd-member
//
// This file has the protocol format: one JSON request on each line, and one response to each.
package main

import (
	"encoding/json"
	"io"
	"os"
)

const formatVersion = 1

// request has the fields of all types of requests.
type request struct {
	setup
	Type     string   `json:"type"`
	Message  envelope `json:"message"`
	Command  string   `json:"command"`
	Number   uint64   `json:"number"`
	Snapshot string   `json:"snapshot"`
}

// setup has the fields of the request `start`.
type setup struct {
	ID               uint64  `json:"id"`
	Members          uint64  `json:"members"`
	Seed             int64   `json:"seed"`
	ElectionTicks    int     `json:"election_ticks"`
	ElectionTicksMax int     `json:"election_ticks_max"`
	HeartbeatTicks   int     `json:"heartbeat_ticks"`
	AppendEntriesMax uint64  `json:"append_entries_max"`
	PreVote          bool    `json:"pre_vote"`
	CheckQuorum      bool    `json:"check_quorum"`
	Disk             []write `json:"disk"`
}

type response struct {
	Version  int      `json:"version,omitempty"`
	Leading  *uint64  `json:"leading"`
	Effects  []effect `json:"effects,omitempty"`
	Accepted bool     `json:"accepted,omitempty"`
	State    *state   `json:"state,omitempty"`
}

type effect map[string]any

func main() {
	requests := json.NewDecoder(os.Stdin)
	responses := json.NewEncoder(os.Stdout)

	var current *member
	for {
		var next request
		err := requests.Decode(&next)
		if err == io.EOF {
			return
		}
		must(err)

		if next.Type == "start" {
			current = start(next.setup)
		}
		must(responses.Encode(respond(current, next)))
	}
}

// respond passes a request to the member, and collects its effects.
func respond(m *member, r request) response {
	var result response
	switch r.Type {
	case "start":
		result.Version = formatVersion
	case "tick":
		m.tick()
	case "receive":
		must(m.node.Step(r.Message.open()))
	case "propose":
		// A leader may drop a proposal.
		_ = m.node.Propose([]byte(r.Command))
	case "read":
		m.startRead(r.Number)
	case "campaign":
		m.campaign()
		result.Accepted = true
	case "compact":
		result.Accepted = m.compact(r.Snapshot)
	case "describe":
		result.State = m.describe()
	}

	m.processReady()
	result.Leading = m.leading()
	result.Effects = m.effects
	m.effects = nil
	return result
}

// must ends the program after an error, which the simulator reports as a violation.
func must(err error) {
	if err != nil {
		panic(err)
	}
}
