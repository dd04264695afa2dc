// A benchmark member that embeds hashicorp/raft with its BoltDB store and its default settings. It
// has the command line and the line protocol of the members in benches/member/src/member.rs.
package main

import (
	"bufio"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"math"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb"
)

// The first byte of a command. The key has keyBytes bytes, and a put's value follows it.
const (
	put      = 'p'
	add      = 'a'
	keyBytes = 7
)

// store is the state machine: keys with their revisions, and one counter.
type store struct {
	lock     sync.Mutex
	keys     map[string]item
	revision uint64
	counter  uint64
}

type item struct {
	value    []byte
	revision uint64
}

func (s *store) Apply(entry *raft.Log) interface{} {
	s.lock.Lock()
	defer s.lock.Unlock()
	if entry.Data[0] == add {
		s.counter++
		return s.counter
	}
	s.revision++
	s.keys[string(entry.Data[1:1+keyBytes])] = item{entry.Data[1+keyBytes:], s.revision}
	return s.revision
}

func (s *store) get(key string) []byte {
	s.lock.Lock()
	defer s.lock.Unlock()
	return s.keys[key].value
}

var errNoSnapshots = errors.New("this member takes no snapshots")

func (s *store) Snapshot() (raft.FSMSnapshot, error) { return nil, errNoSnapshots }

func (s *store) Restore(io.ReadCloser) error { return errNoSnapshots }

func main() {
	flags := flag.NewFlagSet("member", flag.ExitOnError)
	id := flags.Int("id", 1, "the member's id: 1, 2 or 3")
	ports := flags.String("ports", "", "the loopback ports of all members")
	directory := flags.String("dir", ".", "the member's directory")
	flags.Int("clients", 0, "ignored")
	flags.Int("workers", 0, "ignored")
	if len(os.Args) < 3 {
		log.Fatal("`cargo xtask cluster` starts this program")
	}
	// The first two arguments are `member hashicorp`.
	check(flags.Parse(os.Args[3:]))

	var members raft.Configuration
	for position, port := range strings.Split(*ports, ",") {
		members.Servers = append(members.Servers, raft.Server{
			ID:      raft.ServerID(strconv.Itoa(position + 1)),
			Address: raft.ServerAddress("127.0.0.1:" + port),
		})
	}
	state := &store{keys: map[string]item{}}
	node := open(members, members.Servers[*id-1], *directory, state)
	go reportLeaders(node, members)
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		fmt.Println(runLoad(node, state, lines.Text()))
	}
}

func open(members raft.Configuration, me raft.Server, directory string, state *store) *raft.Raft {
	config := raft.DefaultConfig()
	config.LocalID = me.ID
	config.LogLevel = "WARN"
	config.SnapshotThreshold = math.MaxUint64
	bolt, err := raftboltdb.NewBoltStore(filepath.Join(directory, "raft.db"))
	check(err)
	// Consul puts a cache of this size in front of the store.
	cache, err := raft.NewLogCache(512, bolt)
	check(err)
	transport, err := raft.NewTCPTransport(string(me.Address), nil, 3, 10*time.Second, os.Stderr)
	check(err)
	node, err := raft.NewRaft(config, state, cache, bolt, raft.NewDiscardSnapshotStore(), transport)
	check(err)
	// A member that has already heard from a leader needs no bootstrap.
	if err := node.BootstrapCluster(members).Error(); err != raft.ErrCantBootstrap {
		check(err)
	}
	return node
}

// reportLeaders prints each new leader, or 0 for none. Failover is not measured, so the time is 0.
func reportLeaders(node *raft.Raft, members raft.Configuration) {
	var last raft.ServerAddress
	for range time.Tick(50 * time.Millisecond) {
		leader, id := node.Leader(), raft.ServerID("0")
		for _, server := range members.Servers {
			if server.Address == leader {
				id = server.ID
			}
		}
		if leader != last {
			last = leader
			fmt.Printf("leader %s 0\n", id)
		}
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
