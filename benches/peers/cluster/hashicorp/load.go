// The closed-loop clients, which count and time their requests as benches/member/src/load.rs does.
package main

import (
	"bytes"
	"fmt"
	"sort"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

const keyCount = 10000

// result holds the counts of all clients, and the latencies within the measurement period.
type result struct {
	sync.Mutex
	total, failed int
	latencies     []time.Duration
}

// runLoad runs the line `load WORKLOAD CLIENTS WARM_UP_MS MEASURED_MS`, and returns its result.
func runLoad(node *raft.Raft, state *store, line string) string {
	var work string
	var clients int
	var warmUp, measured time.Duration
	_, err := fmt.Sscanf(line, "load %s %d %d %d", &work, &clients, &warmUp, &measured)
	check(err)
	measured *= time.Millisecond
	from := time.Now().Add(warmUp * time.Millisecond)
	deadline := from.Add(measured)
	var all result
	var running sync.WaitGroup
	for client := 0; client < clients; client++ {
		running.Add(1)
		go func(client int) {
			defer running.Done()
			all.runClient(request(node, state, work, client), from, deadline)
		}(client)
	}
	running.Wait()
	sort.Slice(all.latencies, func(a, b int) bool { return all.latencies[a] < all.latencies[b] })
	quantile := func(thousandths int) time.Duration {
		if len(all.latencies) == 0 {
			return 0
		}
		return all.latencies[(len(all.latencies)*thousandths+999)/1000-1]
	}
	return fmt.Sprintf("loaded %d %d %d %d %d %d %d", len(all.latencies), all.total, all.failed,
		measured, quantile(500), quantile(990), quantile(999))
}

// runClient sends requests back to back until the deadline, and adds their results.
func (all *result) runClient(send func(number int) error, from, deadline time.Time) {
	var own result
	for sent := time.Now(); sent.Before(deadline); sent = time.Now() {
		if send(own.total+own.failed) != nil {
			own.failed++
			time.Sleep(time.Millisecond)
			continue
		}
		own.total++
		if completed := time.Now(); !completed.Before(from) && !completed.After(deadline) {
			own.latencies = append(own.latencies, completed.Sub(sent))
		}
	}
	all.Lock()
	defer all.Unlock()
	all.total += own.total
	all.failed += own.failed
	all.latencies = append(all.latencies, own.latencies...)
}

// request returns the function that sends one request of a workload. The library has no batch call,
// so a batch is 64 calls of Apply whose futures are awaited together.
func request(node *raft.Raft, state *store, work string, client int) func(number int) error {
	key := func(number int) string { return fmt.Sprintf("k%06d", (client*7919+number)%keyCount) }
	switch work {
	case "add":
		return func(int) error { return node.Apply([]byte{add}, 0).Error() }
	case "read":
		return func(number int) error {
			err := node.VerifyLeader().Error()
			state.get(key(number))
			return err
		}
	}
	value, futures := bytes.Repeat([]byte{7}, 128), make([]raft.ApplyFuture, 1)
	if strings.HasSuffix(work, "16") {
		value = value[:16]
	}
	if strings.HasPrefix(work, "batch") {
		futures = make([]raft.ApplyFuture, 64)
	}
	return func(number int) error {
		for position := range futures {
			command := append(make([]byte, 0, 1+keyBytes+len(value)), put)
			command = append(command, key(number*len(futures)+position)...)
			futures[position] = node.Apply(append(command, value...), 0)
		}
		for _, future := range futures {
			if err := future.Error(); err != nil {
				return err
			}
		}
		return nil
	}
}
