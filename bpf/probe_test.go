package bpf

import (
	"net/netip"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/cilium/ebpf"
)

// TestChance: of a blocked source that has a chance one connection passes, from its SYN to its end, and no other one.
func TestChance(t *testing.T) {
	for _, prog := range []string{"xdp", "tc", "ip"} {
		for _, src := range []string{"198.18.0.1", "198.18.1.1", "2001:db8:0:1::9", "2001:db8:1::9"} {
			t.Run(prog+" "+src, func(t *testing.T) {
				l := newAdmitLab(t, Options{Chances: true}, labRules).only(prog)
				v := &visitor{l, prog, src, 40001}
				other := &visitor{l, prog, src, 40002}
				blocked := v.sends(t, tcpSYN)
				must(t, l.shield.Chance(v.peer().Addr(), time.Minute))
				v.want(t, tcpSYN, blocked) // no agent looks after it
				must(t, l.shield.Answering(time.Now().Add(30*time.Second)))
				other.want(t, tcpACK, blocked) // no SYN came yet
				if yes, err := l.shield.Taken(v.peer().Addr()); yes || err != nil {
					t.Errorf("taken before: %v, %v", yes, err)
				}
				none := &visitor{l, prog, src, 0}
				none.want(t, tcpSYN, blocked) // 0 stands for "not taken yet"
				none.want(t, tcpACK, blocked)
				v.want(t, tcpSYN, PassHole)
				other.want(t, tcpSYN, blocked)
				if yes, err := l.shield.Taken(v.peer().Addr()); !yes || err != nil {
					t.Errorf("taken after: %v, %v", yes, err)
				}
				v.want(t, tcpSYN, PassHole) // the answer was lost
				v.want(t, tcpACK, PassHole)
				other.want(t, tcpACK, blocked)
				v.want(t, tcpACK|tcpFIN, PassHole)
				must(t, l.shield.Ignore(v.peer().Addr(), time.Hour))
				v.want(t, tcpACK, blocked)
				v.want(t, tcpSYN, blocked)
				must(t, l.shield.Chance(v.peer().Addr(), time.Second))
				l.sleep(2 * l.model.hz)
				v.want(t, tcpSYN, blocked) // it was over
				if l.run(t, prog, syn("192.0.2.1")); l.shield.AnswerAt(nil, nil) == nil {
					t.Error("without Answers it tells why")
				}
			})
		}
	}
}

// TestChanceOnTheWire: of a hundred connections at one time one reaches the mail server.
func TestChanceOnTheWire(t *testing.T) {
	st := newStreet(t, Options{Chances: true})
	must(t, st.s.Set(netip.MustParsePrefix(attackerIP+"/32"), ScopeMX, future))
	must(t, st.s.Answering(time.Now().Add(time.Minute)))
	must(t, st.s.Chance(netip.MustParseAddr(attackerIP), time.Minute))
	var all sync.WaitGroup
	var mu sync.Mutex
	served := 0
	for range 100 {
		all.Go(func() {
			c, err := st.dial(t, attackerIP, 1500*time.Millisecond)
			if err != nil {
				return
			}
			defer c.Close()
			_ = c.SetDeadline(time.Now().Add(1500 * time.Millisecond))
			_, _ = c.Write([]byte("NOOP"))
			if n, err := c.Read(make([]byte, 16)); n > 0 && err == nil {
				mu.Lock()
				defer mu.Unlock()
				served++
			}
		})
	}
	all.Wait()
	if served != 1 {
		t.Errorf("%d connections were served", served)
	}
}

// BenchmarkChances measures a dropped SYN: without chances, with them while nobody has one, and while another source has one. In turns, so that the ratio counts.
func BenchmarkChances(b *testing.B) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	names := []string{"off", "nobody", "other"}
	took := map[string]time.Duration{}
	labs := map[string]*admitLab{}
	for _, n := range names {
		labs[n] = newAdmitLab(b, Options{Chances: n != "off"}, labRules).only("xdp")
	}
	must(b, labs["other"].shield.Chance(netip.MustParseAddr("198.18.0.1"), time.Hour))
	for range b.N {
		for _, n := range names {
			if n == "other" {
				must(b, labs[n].shield.Answering(time.Now().Add(30*time.Second)))
			}
			start := threadTime(b)
			_, err := labs[n].progs["xdp"].Run(&ebpf.RunOptions{Data: syn("198.18.0.2"), Repeat: 300_000})
			must(b, err)
			took[n] += threadTime(b) - start
		}
	}
	b.ReportMetric(0, "ns/op")
	for _, n := range names {
		b.ReportMetric(float64(took[n].Nanoseconds())/float64(b.N)/300_000, n+"-ns/pkt")
	}
}
