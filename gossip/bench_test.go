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

func (a *latencyRecorder) recordSend(id string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.sentAt[id] = time.Now()
}

func (a *latencyRecorder) recordArrival(receiver string, msg []byte) {
	now := time.Now()
	a.mu.Lock()
	defer a.mu.Unlock()
	id := string(msg)
	if k := receiver + id; !a.delivered[k] && !a.sentAt[id].IsZero() {
		a.delivered[k] = true
		a.latencies = append(a.latencies, now.Sub(a.sentAt[id]))
	}
}

func (a *latencyRecorder) count() int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return len(a.latencies)
}

// waitForDeliveries returns when want messages have arrived, or when none has arrived for idleTimeout.
func (a *latencyRecorder) waitForDeliveries(want int, idleTimeout time.Duration) {
	last := -1
	since := time.Now()
	for {
		n := a.count()
		if n == want {
			return
		}
		if n != last {
			last = n
			since = time.Now()
		}
		if time.Since(since) > idleTimeout {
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
func measureFanout(a *latencyRecorder, receivers, singles, burst int, send func(msg []byte)) (r fanoutResult) {
	for i := range singles {
		id := fmt.Sprintf("%-*d", blockRecordSize, i)
		a.recordSend(id)
		send([]byte(id))
		a.waitForDeliveries((i+1)*receivers, 3*time.Second)
	}
	slices.Sort(a.latencies)
	n := len(a.latencies)
	r.delivered = float64(n) / float64(singles*receivers)
	r.p50 = a.latencies[n/2]
	r.p99 = a.latencies[n*99/100]
	startedAt := time.Now()
	for i := range burst {
		id := fmt.Sprintf("b%-*d", blockRecordSize-1, i)
		a.recordSend(id)
		send([]byte(id))
	}
	a.waitForDeliveries(n+burst*receivers, 3*time.Second)
	a.mu.Lock()
	defer a.mu.Unlock()
	burstLatencies := a.latencies[n:]
	r.burstDelivered = float64(len(burstLatencies)) / float64(burst*receivers)
	// The burst ends at the last send time plus the highest latency. Time spent waiting for lost messages is not
	// counted.
	end := startedAt
	for _, t := range a.sentAt {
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

var forwarded sync.Map

// rebroadcast forwards a message that is new to this node, as users of memberlist's queue do.
func (d *queueDelegate) rebroadcast(b []byte) {
	if _, old := forwarded.LoadOrStore(fmt.Sprintf("%p", d.recorder)+d.name+string(b), true); !old {
		d.queue.QueueBroadcast(broadcast(slices.Clone(b)))
	}
}

type broadcast []byte

func (b broadcast) Invalidates(memberlist.Broadcast) bool { return false }
func (b broadcast) Message() []byte                       { return b }
func (b broadcast) Finished()                             {}
func (b broadcast) UniqueBroadcast()                      {}

// BenchmarkFanout sends block-sized messages from one node to all others by two methods: with this package, as one
// packet per message and member, and with memberlist's broadcast queue, using its LAN defaults and encryption. The
// latency ratios are the queue's values divided by this package's.
func BenchmarkFanout(b *testing.B) {
	for _, nodes := range []int{5, 20} {
		b.Run(fmt.Sprintf("nodes=%d", nodes), func(b *testing.B) {
			var names []string
			ours := newLatencyRecorder()
			theirs := newLatencyRecorder()
			var members []*testNode
			for i := range nodes {
				name := fmt.Sprintf("n%d", i)
				names = append(names, name)
				members = append(members, startNode(b, name, testKey(1), func(o *Options) {
					o.tuning = tuning{}
					o.Handler = func(_ string, m []byte) { ours.recordArrival(name, m) }
					if i > 0 {
						o.Peers = []string{members[0].Addr().String()}
					}
				}))
			}
			waitForMembership(b, members...)
			key, _ := ParseKey(testKey(1))
			var lists []*memberlist.Memberlist
			var first *queueDelegate
			for i := range nodes {
				c := memberlist.DefaultLANConfig()
				c.Name, c.BindAddr, c.BindPort, c.AdvertiseAddr, c.SecretKey = names[i], nextLoopbackAddr(), 0, "", key
				c.Logger = log.New(io.Discard, "", 0)
				d := &queueDelegate{
					name:     names[i],
					recorder: theirs,
					queue:    &memberlist.TransmitLimitedQueue{RetransmitMult: c.RetransmitMult, NumNodes: func() int { return nodes }},
				}
				c.Delegate = d
				l, err := memberlist.Create(c)
				if err != nil {
					b.Fatal(err)
				}
				defer l.Shutdown()
				if i == 0 {
					first = d
				} else if _, err := l.Join([]string{lists[0].LocalNode().Address()}); err != nil {
					b.Fatal(err)
				}
				lists = append(lists, l)
			}
			for _, l := range lists {
				waitFor(b, "all memberlist nodes have joined", func() bool { return l.NumMembers() == nodes })
			}
			const singles, burst = 20, 500
			for b.Loop() {
				b.StopTimer()
				*ours, *theirs = latencyRecorder{
					sentAt:    map[string]time.Time{},
					delivered: map[string]bool{},
				}, latencyRecorder{sentAt: map[string]time.Time{}, delivered: map[string]bool{}}
				forwarded.Clear()
				b.StartTimer()
				a := measureFanout(ours, nodes-1, singles, burst, func(m []byte) {
					for _, p := range names[1:] {
						members[0].Send(p, m)
					}
				})
				q := measureFanout(theirs, nodes-1, singles, burst, func(m []byte) {
					forwarded.Store(fmt.Sprintf("%p", theirs)+names[0]+string(m), true)
					first.queue.QueueBroadcast(broadcast(m))
				})
				b.ReportMetric(a.delivered, "delivered")
				b.ReportMetric(q.delivered, "queue-delivered")
				b.ReportMetric(a.burstDelivered, "burst-delivered")
				b.ReportMetric(q.burstDelivered, "queue-burst-delivered")
				b.ReportMetric(float64(q.p50)/float64(a.p50), "p50-ratio")
				b.ReportMetric(float64(q.p99)/float64(a.p99), "p99-ratio")
				b.ReportMetric(a.burstRate/q.burstRate, "rate-ratio")
			}
			b.ReportMetric(0, "ns/op")
		})
	}
}
