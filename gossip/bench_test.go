package gossip

import (
	"fmt"
	"io"
	"log"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
)

// blockRecordSize is the size in bytes of one encoded block record on the wire.
const blockRecordSize = 20

// latencyRecorder records how long each message took to reach each receiver.
type latencyRecorder struct {
	mu        sync.Mutex
	sentAt    map[string]time.Time
	latencies []time.Duration
	delivered map[string]bool
}

func newLatencyRecorder() *latencyRecorder {
	return &latencyRecorder{sentAt: map[string]time.Time{}, delivered: map[string]bool{}}
}

func (r *latencyRecorder) reset() {
	r.mu.Lock()
	defer r.mu.Unlock()
	clear(r.sentAt)
	clear(r.delivered)
	r.latencies = nil
}

func (r *latencyRecorder) recordSend(id string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.sentAt[id] = time.Now()
}

func (r *latencyRecorder) recordArrival(receiver string, msg []byte) {
	now := time.Now()
	id := string(msg)
	key := receiver + id

	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.delivered[key] && !r.sentAt[id].IsZero() {
		r.delivered[key] = true
		r.latencies = append(r.latencies, now.Sub(r.sentAt[id]))
	}
}

func (r *latencyRecorder) count() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.latencies)
}

// waitForDeliveries returns when want messages have arrived, or when none has arrived for idleTimeout.
func (r *latencyRecorder) waitForDeliveries(want int, idleTimeout time.Duration) {
	lastCount := -1
	lastArrival := time.Now()
	for {
		n := r.count()
		if n == want {
			return
		}

		if n != lastCount {
			lastCount = n
			lastArrival = time.Now()
		}
		if time.Since(lastArrival) > idleTimeout {
			return
		}
		time.Sleep(time.Millisecond)
	}
}

// fanoutResult holds the measurements for one broadcast method.
type fanoutResult struct {
	delivered                 float64 // fraction of the single messages that arrived
	p50, p99                  time.Duration
	burstDelivered, burstRate float64 // fraction of a burst that arrived, and its rate per node in messages/s
}

// measureFanout first sends single messages, waiting up to 3 s for each to arrive, and then a burst.
func measureFanout(recorder *latencyRecorder, receivers, singles, burst int, send func([]byte)) (r fanoutResult) {
	for i := range singles {
		// Each message is its number, padded to the size of a block record.
		id := fmt.Sprintf("%-*d", blockRecordSize, i)
		recorder.recordSend(id)
		send([]byte(id))
		recorder.waitForDeliveries((i+1)*receivers, 3*time.Second)
	}

	slices.Sort(recorder.latencies)
	n := len(recorder.latencies)
	r.delivered = float64(n) / float64(singles*receivers)
	r.p50 = recorder.latencies[n/2]
	r.p99 = recorder.latencies[n*99/100]

	// The messages of the burst have the prefix "b".
	startedAt := time.Now()
	for i := range burst {
		id := fmt.Sprintf("b%-*d", blockRecordSize-1, i)
		recorder.recordSend(id)
		send([]byte(id))
	}
	recorder.waitForDeliveries(n+burst*receivers, 3*time.Second)

	recorder.mu.Lock()
	defer recorder.mu.Unlock()
	burstLatencies := recorder.latencies[n:]
	r.burstDelivered = float64(len(burstLatencies)) / float64(burst*receivers)

	// The burst ends at the last send time plus the highest latency. Time spent waiting for lost messages is not
	// counted.
	end := startedAt
	for _, t := range recorder.sentAt {
		if t.After(end) {
			end = t
		}
	}
	if len(burstLatencies) > 0 {
		end = end.Add(slices.Max(burstLatencies))
	}
	r.burstRate = float64(len(burstLatencies)) / float64(receivers) / end.Sub(startedAt).Seconds()
	return r
}

// queueDelegate connects a plain memberlist node to its broadcast queue and to a latencyRecorder.
type queueDelegate struct {
	name     string
	recorder *latencyRecorder
	queue    *memberlist.TransmitLimitedQueue
}

func (d *queueDelegate) NodeMeta(int) []byte { return nil }

func (d *queueDelegate) NotifyMsg(b []byte) {
	d.recordArrival(b)
	d.rebroadcast(b)
}

func (d *queueDelegate) GetBroadcasts(overhead, limit int) [][]byte {
	return d.queue.GetBroadcasts(overhead, limit)
}

func (d *queueDelegate) LocalState(bool) []byte        { return nil }
func (d *queueDelegate) MergeRemoteState([]byte, bool) {}

func (d *queueDelegate) recordArrival(b []byte) {
	if d.name != "n0" { // the origin also receives its own broadcasts
		d.recorder.recordArrival(d.name, b)
	}
}

// forwarded holds the messages that each node has already queued, keyed by forwardKey.
var forwarded sync.Map

func (d *queueDelegate) forwardKey(msg []byte) string {
	return fmt.Sprintf("%p", d.recorder) + d.name + string(msg)
}

// rebroadcast forwards a message that is new to this node, as users of memberlist's queue do.
func (d *queueDelegate) rebroadcast(b []byte) {
	_, seen := forwarded.LoadOrStore(d.forwardKey(b), true)
	if !seen {
		d.queue.QueueBroadcast(broadcast(slices.Clone(b)))
	}
}

type broadcast []byte

func (b broadcast) Invalidates(memberlist.Broadcast) bool { return false }
func (b broadcast) Message() []byte                       { return b }
func (b broadcast) Finished()                             {}
func (b broadcast) UniqueBroadcast()                      {}

// startQueueCluster starts a plain memberlist node for each name, and returns the delegate of the first.
func startQueueCluster(b *testing.B, names []string, recorder *latencyRecorder) (first *queueDelegate) {
	key, _ := ParseKey(clusterKey)
	var lists []*memberlist.Memberlist
	for i, name := range names {
		config := memberlist.DefaultLANConfig()
		config.Name = name
		config.BindAddr = nextLoopbackAddr()
		config.BindPort = 0
		config.SecretKey = key
		config.Logger = log.New(io.Discard, "", 0)
		queue := &memberlist.TransmitLimitedQueue{
			RetransmitMult: config.RetransmitMult,
			NumNodes:       func() int { return len(names) },
		}
		d := &queueDelegate{name: name, recorder: recorder, queue: queue}
		config.Delegate = d

		list, err := memberlist.Create(config)
		if err != nil {
			b.Fatal(err)
		}
		b.Cleanup(func() { list.Shutdown() })
		lists = append(lists, list)

		if i == 0 {
			first = d
			continue
		}
		seed := lists[0].LocalNode().Address()
		if _, err := list.Join([]string{seed}); err != nil {
			b.Fatal(err)
		}
	}

	for _, list := range lists {
		waitFor(b, "all memberlist nodes have joined", func() bool { return list.NumMembers() == len(names) })
	}
	return first
}

// BenchmarkFanout sends block-sized messages from one node to all others by two methods: with this package, as one
// packet per message and member, and with memberlist's broadcast queue, using its LAN defaults and encryption. The
// latency ratios are the queue's values divided by this package's.
func BenchmarkFanout(b *testing.B) {
	for _, nodes := range []int{5, 20} {
		b.Run(fmt.Sprintf("nodes=%d", nodes), func(b *testing.B) {
			// Start one cluster for each method.
			var names []string
			ours := newLatencyRecorder()
			theirs := newLatencyRecorder()
			var members []*testNode
			for i := range nodes {
				name := fmt.Sprintf("n%d", i)
				names = append(names, name)
				members = append(members, startNode(b, name, clusterKey, func(o *Options) {
					o.tuning = tuning{} // the production intervals
					o.Handler = func(_ string, m []byte) { ours.recordArrival(name, m) }
					if i > 0 {
						o.Peers = []string{members[0].Addr().String()}
					}
				}))
			}

			waitForMembership(b, members...)
			first := startQueueCluster(b, names, theirs)

			const singles, burst = 20, 500
			for b.Loop() {
				b.StopTimer()
				ours.reset()
				theirs.reset()
				forwarded.Clear()
				b.StartTimer()

				direct := measureFanout(ours, nodes-1, singles, burst, func(m []byte) {
					for _, peer := range names[1:] {
						members[0].Send(peer, m)
					}
				})
				queued := measureFanout(theirs, nodes-1, singles, burst, func(m []byte) {
					forwarded.Store(first.forwardKey(m), true)
					first.queue.QueueBroadcast(broadcast(m))
				})

				b.ReportMetric(direct.delivered, "delivered")
				b.ReportMetric(queued.delivered, "queue-delivered")
				b.ReportMetric(direct.burstDelivered, "burst-delivered")
				b.ReportMetric(queued.burstDelivered, "queue-burst-delivered")
				b.ReportMetric(float64(queued.p50)/float64(direct.p50), "p50-ratio")
				b.ReportMetric(float64(queued.p99)/float64(direct.p99), "p99-ratio")
				b.ReportMetric(direct.burstRate/queued.burstRate, "rate-ratio")
			}
			b.ReportMetric(0, "ns/op")
		})
	}
}
