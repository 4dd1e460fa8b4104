package complaints

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/accounts"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/detect/history"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/health"
	"github.com/mxshield/mxshield/agent/lib/task/tasktest"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/logs/tail"
	"github.com/mxshield/mxshield/agent/store/storetest"
	"github.com/mxshield/mxshield/gossip"
)

// spammer is the client that delivers all messages to a testNode.
var spammer = netip.MustParseAddr("45.9.20.7")

// A testNode is an Inbox with a mail log and a state file. It must be used inside synctest.Test.
type testNode struct {
	*Inbox
	t       *testing.T
	dir     string
	options InboxOptions

	scoreMu   sync.Mutex
	lastScore engine.Complaints // the latest input for the engine
}

// newNode returns a node that does not run yet. cluster may be nil.
func newNode(t *testing.T, cluster Cluster, sharesBlocks bool) *testNode {
	n := &testNode{t: t, dir: t.TempDir()}
	log := slog.New(slog.DiscardHandler)
	mailLog := tail.NewFile(filepath.Join(n.dir, "mail.log"), tail.FileOptions{})
	n.options = InboxOptions{
		Block:    config.DefaultBlock(),
		Table:    block.New(block.Options{Origin: "test"}),
		History:  history.New(score.DefaultConfig()),
		Warnings: health.NewWarnings(log),
		Log:      log,
		Logs:     func() []stream.Input { return []stream.Input{mailLog} },
		Submit: func(input engine.Input) {
			n.scoreMu.Lock()
			defer n.scoreMu.Unlock()
			n.lastScore = input.(engine.Complaints)
		},
		Cluster: cluster,
		HashLogin: func(login string) accounts.LoginHash {
			sum := sha256.Sum256([]byte(login))
			return accounts.LoginHash(sum[:])
		},
		SharesBlocks: sharesBlocks,
	}

	n.deliver("4Xk1ZW0000") // creates the log
	n.load()
	return n
}

// load creates the Inbox from the state file.
func (n *testNode) load() {
	n.options.State = storetest.Open(n.t, n.dir)
	n.options.Counter = NewCounter()
	n.options.UserEstimator = new(UserEstimator)
	n.Inbox = NewInbox(n.options)
}

// start runs the Inbox until the test ends.
func (n *testNode) start() {
	tasktest.Start(n.t, n.Run)
	tasktest.Start(n.t, n.RunForwarding)
	synctest.Wait()
}

// restart shuts down a node that has not been started, and loads its state again.
func (n *testNode) restart() {
	n.t.Helper()
	if err := n.options.State.Commit(); err != nil {
		n.t.Fatal(err)
	}
	n.crash()
}

// crash loads the state of a node that has not been started, and so discards what has not been committed.
func (n *testNode) crash() {
	n.t.Helper()
	if err := n.options.State.Close(); err != nil {
		n.t.Fatal(err)
	}
	n.load()
}

// spamWithID returns a message from spammer as it is stored in a mailbox.
func spamWithID(queueID string) string {
	return fmt.Sprintf("Received: from x (unknown [%s]) by mx.ours.example (Postfix) with ESMTP id %s; %s\n"+
		"From: x@shop.example\n\nBuy.\n", spammer, queueID, time.Now().Format(time.RFC1123Z))
}

// deliver logs a message from spammer, and returns it.
func (n *testNode) deliver(queueID string) string {
	n.t.Helper()
	file, err := os.OpenFile(filepath.Join(n.dir, "mail.log"), os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	if err != nil {
		n.t.Fatal(err)
	}
	defer file.Close()

	const lines = "%[1]s mx postfix/smtpd[7]: %[2]s: client=unknown[%[3]s]\n" +
		"%[1]s mx postfix/qmgr[8]: %[2]s: from=<x@shop.example>, size=1200, nrcpt=1 (queue active)\n"
	if _, err := fmt.Fprintf(file, lines, time.Now().Format(time.RFC3339), queueID, spammer); err != nil {
		n.t.Fatal(err)
	}
	return spamWithID(queueID)
}

func (n *testNode) mustComplain(request control.Complaint) control.ComplaintResult {
	n.t.Helper()
	result, err := n.Complain(n.t.Context(), "root", request)
	if err != nil {
		n.t.Fatalf("complaint of %q: %v", request.Reporter, err)
	}
	return result
}

// complainAndWait returns the result of a user's complaint.
func (n *testNode) complainAndWait(user, text string) control.ComplaintResult {
	n.t.Helper()
	return n.mustComplain(control.Complaint{Reporter: user, Text: []byte(text)})
}

// complainLater only queues a user's complaint.
func (n *testNode) complainLater(user, text string) {
	n.t.Helper()
	n.mustComplain(control.Complaint{Reporter: user, Text: []byte(text), Later: true})
}

// withdrawLater withdraws a user's complaint about spammer, without waiting for the peers.
func (n *testNode) withdrawLater(user string) {
	n.t.Helper()
	n.mustComplain(control.Complaint{Reporter: user, Address: spammer, NotSpam: true, Later: true})
}

// statusAfter lets time pass, and then returns the statistics.
func (n *testNode) statusAfter(d time.Duration) control.Complaints {
	time.Sleep(d)
	synctest.Wait()

	status := control.Status{Complaints: new(control.Complaints)}
	n.Status(&status, nil)
	return *status.Complaints
}

// linkLatency is the time that a request to a peer takes.
const linkLatency = 100 * time.Millisecond

// A link is a Cluster with one peer. Like a real cluster, it rejects oversized requests.
type link struct {
	peer *testNode

	mu       sync.Mutex
	err      error // the result of all requests, unless nil
	requests []string
}

func (*link) IsMember() bool                   { return true }
func (*link) Gossip() (*gossip.Cluster, error) { return nil, nil }
func (*link) PeerNames() []string              { return []string{"mx2"} }
func (*link) PeerRules() []block.Never         { return nil }

func (l *link) Query(_ context.Context, _ string, request []byte) ([]byte, error) {
	l.mu.Lock()
	l.requests = append(l.requests, string(request))
	err := l.err
	l.mu.Unlock()

	if err != nil {
		return nil, err
	}
	if len(request) > gossip.MaxQuery {
		return nil, errors.New("request too large")
	}

	time.Sleep(linkLatency)
	response, _ := l.peer.AnswerPeer("mx1", request)
	return response, nil
}

var errPeerDown = errors.New("peer is down")

func (l *link) setError(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.err = err
}

// takeRequests returns the requests since the last call.
func (l *link) takeRequests() []string {
	synctest.Wait()
	l.mu.Lock()
	defer l.mu.Unlock()

	requests := l.requests
	l.requests = nil
	return requests
}

// These are the values of the last argument of newNode and startPair.
const sharing, notSharing = true, false

// startPair starts two nodes, of which the first sends its requests to the second.
func startPair(t *testing.T, peerSharesBlocks bool) (mx1, mx2 *testNode, toPeer *link) {
	mx2 = newNode(t, nil, peerSharesBlocks)
	toPeer = &link{peer: mx2}
	mx1 = newNode(t, toPeer, sharing)

	mx1.start()
	mx2.start()
	return mx1, mx2, toPeer
}

func TestComplaintDuringRequestToPeerIsForwarded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		mx1, mx2, toPeer := startPair(t, sharing)
		spam := mx2.deliver("4Xk1ZW2cJh")

		mx1.complainLater("anna", spam)
		time.Sleep(linkLatency / 2)
		if got := len(toPeer.takeRequests()); got != 1 {
			t.Fatalf("got %d requests, want 1 in progress", got)
		}
		mx1.complainLater("ben", spam)

		if got := mx2.statusAfter(time.Minute).Counted; got != 2 {
			t.Errorf("the peer counted %d complaints, want 2", got)
		}
	})
}

func TestOversizedRequestIsSplit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		mx1, _, _ := startPair(t, sharing)

		// With this many queue IDs in each complaint, maxPerRequest complaints exceed gossip.MaxQuery.
		text := spamWithID("4Xk1ZW2cJh")
		for i := range maxInternalHops {
			const hop = "Received: from localhost (localhost [127.0.0.1]) by mx.ours.example with ESMTP id 4Xk%017d\n"
			text = fmt.Sprintf(hop, i) + text
		}
		for i := range maxPerRequest {
			mx1.complainLater(fmt.Sprint("user", i), text)
		}

		got := mx1.statusAfter(time.Minute)
		if got.Forwarded != 0 || got.Refused[string(CauseNotInLog)] != maxPerRequest {
			t.Errorf("status = %+v, want %d complaints that no node found in its log", got, maxPerRequest)
		}
	})
}

func TestWithdrawnComplaintIsNotForwarded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		mx1, mx2, toPeer := startPair(t, sharing)
		toPeer.setError(errPeerDown)
		mx1.complainLater("anna", mx2.deliver("4Xk1ZWanna"))
		mx1.complainLater("ben", mx2.deliver("4Xk1ZW0ben"))
		time.Sleep(time.Minute)
		toPeer.takeRequests()

		mx1.withdrawLater("anna")
		toPeer.setError(nil)
		time.Sleep(time.Minute)

		got := strings.Join(toPeer.takeRequests(), "\n")
		if strings.Contains(got, "4Xk1ZWanna") || !strings.Contains(got, "4Xk1ZW0ben") {
			t.Errorf("requests = %s\nwant the message of ben, and not that of anna", got)
		}
	})
}

func TestWithdrawnComplaintIsNotRestored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := newNode(t, nil, sharing)
		spam := node.deliver("4Xk1ZW2cJh")
		node.complainLater("anna", spam)
		node.complainLater("ben", spam)
		node.withdrawLater("anna")

		node.crash()
		node.start()

		if got := node.statusAfter(time.Minute).Counted; got != 1 {
			t.Errorf("%d complaints were counted after the restart, want only that of ben", got)
		}
	})
}

// The peer sends its complaint again, so a restored copy would make that a duplicate.
func TestComplaintFromPeerCountsOnceAcrossRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		mx2 := newNode(t, nil, sharing)
		toPeer := &link{peer: mx2}
		mx1 := newNode(t, toPeer, sharing)
		mx1.start()

		mx1.complainLater("anna", mx2.deliver("4Xk1ZW2cJh"))
		if got := mx2.statusAfter(time.Second).Waiting; got != 1 {
			t.Fatalf("%d complaints wait on the peer, want 1", got)
		}

		toPeer.setError(errPeerDown)
		mx1.statusAfter(time.Minute)
		mx2.restart()
		mx2.start()
		toPeer.setError(nil)

		if got := mx1.statusAfter(time.Minute).Refused; len(got) != 0 {
			t.Errorf("rejections = %v, want none", got)
		}
		if got := mx2.statusAfter(0).Counted; got != 1 {
			t.Errorf("the peer counted %d complaints, want 1", got)
		}
	})
}

// The lifetime of an outcome begins when the complaint arrives, however long that has waited on the other node.
func TestOutcomeForPeerExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		mx1, mx2, toPeer := startPair(t, sharing)
		toPeer.setError(errPeerDown)
		mx1.complainLater("anna", mx2.deliver("4Xk1ZW2cJh"))
		time.Sleep(2 * outcomeLifetime)
		toPeer.setError(nil)

		time.Sleep(outcomeLifetime - time.Minute)
		request := []byte(toPeer.takeRequests()[0])
		const outcome = "1 user has complained"
		if got, _ := mx2.AnswerPeer("mx1", request); !strings.Contains(string(got), outcome) {
			t.Errorf("response within the lifetime = %s, want the outcome %q", got, outcome)
		}

		time.Sleep(2 * time.Minute)
		if got, _ := mx2.AnswerPeer("mx1", request); strings.Contains(string(got), outcome) {
			t.Errorf("response after the lifetime = %s, want it without the outcome %q", got, outcome)
		}
	})
}

func TestRejectedReportExpiresFromStatus(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := newNode(t, nil, sharing)
		node.complainLater("", "not a message")
		time.Sleep(reportLifetime - time.Hour)
		node.start()

		if got := node.statusAfter(time.Minute).Rejected; len(got) != 1 {
			t.Errorf("rejected reports within the lifetime = %v, want one", got)
		}
		if got := node.statusAfter(time.Hour).Rejected; len(got) != 0 {
			t.Errorf("rejected reports after the lifetime = %v, want none", got)
		}
	})
}

func TestPeerSharesComplaintsOnlyIfItSharesBlocks(t *testing.T) {
	for sharesBlocks, want := range map[bool]int{sharing: 2, notSharing: 1} {
		synctest.Test(t, func(t *testing.T) {
			mx1, mx2, _ := startPair(t, sharesBlocks)
			mx2.complainAndWait("anna", mx2.deliver("4Xk1ZW2222"))

			if got := mx1.complainAndWait("ben", mx1.deliver("4Xk1ZW1111")).Reporters; got != want {
				t.Errorf("SharesBlocks %t: got %d reporters, want %d", sharesBlocks, got, want)
			}
		})
	}
}

func TestBusyPeerIsAskedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		mx1, mx2, toPeer := startPair(t, sharing)
		mx2.complainAndWait("anna", mx2.deliver("4Xk1ZW2222"))
		toPeer.setError(gossip.ErrBusy)
		time.AfterFunc(peerTimeout/2, func() { toPeer.setError(nil) })

		if got := mx1.complainAndWait("ben", mx1.deliver("4Xk1ZW1111")); got.Reporters != 2 {
			t.Errorf("result = %+v, want 2 reporters", got)
		}
	})
}

// A node updates its score before it forwards the withdrawal, so the peer's tally still has the complaint.
func TestWithdrawalLowersScoreBeforePeerReceivesIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		mx1, mx2, _ := startPair(t, sharing)
		for _, user := range []string{"anna", "carl"} {
			mx2.complainAndWait(user, mx2.deliver("4Xk1ZW"+user))
		}
		mx1.complainAndWait("ben", mx1.deliver("4Xk1ZW1111"))

		mx1.withdrawLater("anna")
		mx1.statusAfter(time.Minute)

		if got := mx1.lastScore.Reporters; got != 2 {
			t.Errorf("the score is based on %d reporters, want 2", got)
		}
	})
}
