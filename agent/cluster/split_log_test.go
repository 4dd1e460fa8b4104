package cluster_test

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/daemon/wiring"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/gossip/replica"
	"github.com/mxshield/mxshield/scripts/seeds"
)

const splitClient = "198.18.0.7"

// A session is what a legitimate client does in one connection, to one of two hosts.
type session struct {
	Pause  time.Duration // before the session
	Host   int
	Action string
	Names  []int // recipients or users
}

// drawSessions returns the sessions of a mail server with a few stale recipients, or of an office with a few users.
func drawSessions(t *rapid.T) []session {
	actions := []string{"deliver", "rejected", "rejected", "deferred", "deferred"}
	names := rapid.IntRange(1, 9).Draw(t, "stale recipients")
	if rapid.Bool().Draw(t, "is office") {
		actions = []string{"login", "login", "old password", "old password", "mistyped name"}
		names = rapid.IntRange(1, 20).Draw(t, "users")
	}

	pauses := []time.Duration{2 * time.Second, 10 * time.Second, time.Minute, 20 * time.Minute, 3 * time.Hour}
	one := rapid.Custom(func(t *rapid.T) session {
		return session{
			Pause:  rapid.SampledFrom(pauses).Draw(t, "pause"),
			Host:   rapid.IntRange(0, 1).Draw(t, "host"),
			Action: rapid.SampledFrom(actions).Draw(t, "action"),
			Names:  rapid.SliceOfNDistinct(rapid.IntRange(1, names), 1, names, rapid.ID).Draw(t, "names"),
		}
	})
	return rapid.SliceOfN(one, 5, 40).Draw(t, "sessions")
}

// log returns the lines of a session. number makes its queue IDs unique.
func (s session) log(number int) *agenttest.MailLog {
	log := new(agenttest.MailLog)
	now := time.Now()
	for _, name := range s.Names {
		user := fmt.Sprintf("user%d@example.org", name)
		id := fmt.Sprintf("4AB%03d%02d", number, name)
		reject := func(code string) {
			log.Printf(now, "smtpd[7]: NOQUEUE: reject: RCPT from unknown[%s]: %s <former%d@example.org>: "+
				"Recipient address rejected: User unknown in virtual mailbox table; "+
				"from=<s@example.net> to=<former%[3]d@example.org> proto=ESMTP helo=<h>", splitClient, code, name)
		}

		switch s.Action {
		case "deliver":
			log.Printf(now, "smtpd[7]: %s: client=unknown[%s]", id, splitClient)
			log.Printf(now, "qmgr[8]: %s: from=<s@example.net>, size=2000, nrcpt=1 (queue active)", id)
			log.Printf(now, "virtual[9]: %s: to=<%s>, relay=virtual, dsn=2.0.0, status=sent (ok)", id, user)
		case "rejected":
			reject("550 5.1.1")
		case "deferred":
			reject("450 4.1.1")
		case "login":
			log.Login(now, user, splitClient)
		case "old password":
			log.FailedLogin(now, user, splitClient)
		case "mistyped name":
			log.FailedLogin(now, fmt.Sprintf("usre%d@example.org", name), splitClient)
			return log // only one user does that at a time
		}
	}
	return log
}

// A simulatedNode is an agent whose peer receives its messages at once. It implements replica.Net.
type simulatedNode struct {
	*agenttest.Agent
	replica *replica.Node
	peer    *simulatedNode
	inbox   [][]byte
}

func (n *simulatedNode) Peers() []string                     { return []string{n.peer.Node} }
func (n *simulatedNode) Stream(peer string, msg []byte) bool { return n.Send(peer, msg) }
func (n *simulatedNode) Behind() time.Duration               { return 0 }

func (n *simulatedNode) Send(_ string, msg []byte) bool {
	n.peer.inbox = append(n.peer.inbox, msg)
	return true
}

func newSimulatedPair(t *testing.T) (pair [2]*simulatedNode) {
	keyFile := filepath.Join(t.TempDir(), "key")
	if err := os.WriteFile(keyFile, []byte(agenttest.ClusterKey+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}

	pair = [2]*simulatedNode{{}, {}}
	for i, n := range pair {
		n.peer = pair[1-i]
		n.Agent = agenttest.New(t, func(o *wiring.Options) {
			o.Node = fmt.Sprint("mx", i+1)
			o.Config.Cluster = &config.Cluster{Name: o.Node, KeyFile: keyFile}
		})

		var err error
		if n.replica, err = n.Cluster.ConnectTo(n); err != nil {
			t.Fatal(err)
		}
		n.Driver.Submit(engine.PeersAlive(true))
		agenttest.Go(t, n.Cluster.RunDeferredVerdicts)
	}
	return pair
}

// exchange lets a second and a half pass, in which the nodes exchange their messages.
func exchange(pair [2]*simulatedNode) {
	for range 6 {
		for _, n := range pair {
			n.replica.Flush(time.Now())
			n.replica.Tick(time.Now())
		}

		for len(pair[0].inbox)+len(pair[1].inbox) > 0 {
			for _, n := range pair {
				inbox := n.inbox
				n.inbox = nil
				for _, msg := range inbox {
					n.replica.Receive(n.peer.Node, msg)
				}
				n.replica.Flush(time.Now())
			}
		}
		time.Sleep(250 * time.Millisecond)
		synctest.Wait()
	}
}

// firstExtraBlock returns the first session after which two nodes block the client although one host has not, or -1.
func firstExtraBlock(t *testing.T, sessions []session) (first int, why string) {
	first = -1
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(time.Until(time.Date(2027, 1, 4, 9, 0, 0, 0, time.UTC))) // sets the simulated clock
		single := agenttest.New(t)
		pair := newSimulatedPair(t)

		for i, s := range sessions {
			time.Sleep(s.Pause)
			single.ProcessLog(s.log(i))
			pair[s.Host].ProcessLog(s.log(i))
			exchange(pair)

			if single.Drops(splitClient) {
				return
			}
			if n := pair[s.Host]; n.Drops(splitClient) {
				first = i
				why = n.Evidence.ForAddr(netip.MustParseAddr(splitClient), false).Sums[0].Words
				return
			}
		}
	})
	return first, why
}

func TestTwoNodesBlockNoClientThatOneHostServes(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode: slow")
	}

	seeds.ForRapid()
	rapid.Check(t, func(rt *rapid.T) {
		sessions := drawSessions(rt)
		if i, why := firstExtraBlock(t, sessions); i >= 0 {
			rt.Fatalf("two nodes block the client (%s), but one host does not, after %+v", why, sessions[:i+1])
		}
	})
}
