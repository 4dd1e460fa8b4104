package complaints

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/store/storetest"
)

// wantState checks the number of queued submissions, and of the users whose complaints about spammer have counted.
func (n *testNode) wantState(when string, wantQueued, wantReporters int) {
	n.t.Helper()
	if got := n.statusAfter(0).Waiting; got != wantQueued {
		n.t.Errorf("%s: %d submissions are queued, want %d", when, got, wantQueued)
	}
	totals := n.options.Counter.Totals(n.options.Block.SourceOf(spammer), time.Now())
	if totals.Reporters != wantReporters {
		n.t.Errorf("%s: %d users have complained, want %d", when, totals.Reporters, wantReporters)
	}
}

func TestAcknowledgedComplaintSurvivesCrashAtEachStep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := newNode(t, nil, sharing)
		node.complainLater("anna", node.deliver("4Xk1ZW2cJh"))
		node.crash()
		node.wantState("after a crash before the search", 1, 0)

		node.verifyNextBatch(t.Context())
		node.crash()
		node.wantState("after a crash before the next commit", 1, 0)

		// A commit can have the count while the complaint still waits for the tallies of the peers.
		if _, rejection := node.countVerifiedComplaint(t.Context(), node.queue[0]); rejection != nil {
			t.Fatal(rejection)
		}
		node.restart()
		node.wantState("after a crash during the count", 1, 1)

		node.verifyNextBatch(t.Context())
		if got := node.statusAfter(0).Refused; len(got) > 0 || !node.lastScore.IsNew {
			t.Errorf("rejections = %v, score = %+v; want no rejection, and a score that can block", got, node.lastScore)
		}
		node.restart()
		node.wantState("after the complaint is complete", 0, 1)

		node.withdrawLater("anna")
		node.crash()
		node.wantState("after a withdrawal and a crash", 0, 0)
	})
}

func TestCountedComplaintSurvivesCrash(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := newNode(t, nil, sharing)
		go func() {
			<-node.wakeup
			node.verifyNextBatch(t.Context())
		}()
		node.complainAndWait("anna", node.deliver("4Xk1ZW2cJh"))
		synctest.Wait()

		node.crash()

		node.wantState("after the crash", 0, 1)
		request := control.Complaint{Reporter: "anna", Address: spammer}
		if _, err := node.Complain(t.Context(), "root", request); err == nil {
			t.Error("the same user could complain again after the crash")
		}
	})
}

func TestRejectedReportSurvivesCrash(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := newNode(t, nil, sharing)
		node.complainLater("", "not a message")

		node.crash()

		if got := node.statusAfter(0).Rejected; len(got) != 1 {
			t.Errorf("rejected reports = %v, want one", got)
		}
	})
}

func TestPeerGetsOutcomeOnlyWhenItIsSaved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := newNode(t, nil, sharing)
		forwarded := []submission{{Complaint: Complaint{Client: spammer}, ID: 1, At: time.Now()}}
		node.verifyForPeer(forwarded)
		node.verifyNextBatch(t.Context())

		if got := node.verifyForPeer(forwarded); len(got) != 1 {
			t.Fatalf("outcomes = %v, want one", got)
		}
		node.crash()
		node.wantState("after the crash", 0, 1)

		// The peer may have missed the outcome, and the state file may fail.
		node.verifyForPeer(forwarded)
		node.verifyNextBatch(t.Context())
		node.wantState("after the peer has repeated the complaint", 0, 1)
		node.breakStateFile()
		if got := node.verifyForPeer(forwarded); len(got) != 0 {
			t.Errorf("outcomes without a state file = %v, want none", got)
		}
	})
}

// breakStateFile makes all later commits fail. The link keeps the store from creating its directory again.
func (n *testNode) breakStateFile() {
	n.t.Helper()
	if err := os.RemoveAll(n.dir); err != nil {
		n.t.Fatal(err)
	}
	if err := os.Symlink("missing", n.dir); err != nil {
		n.t.Fatal(err)
	}
}

// The job that reads the report mailbox submits a report again only if the command has failed.
func TestComplaintThatCannotBeSavedIsNotAcknowledged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := newNode(t, nil, sharing)
		node.breakStateFile()
		request := control.Complaint{Reporter: "anna", Address: spammer, Later: true}

		if result, err := node.Complain(t.Context(), "root", request); err == nil {
			t.Errorf("Complain = %+v, want an error", result)
		}

		node.options.Counter.Add(node.options.Block.SourceOf(spammer), node.reporter("anna"), time.Now(), time.Now())
		if result, err := node.Complain(t.Context(), "root", request); err == nil {
			t.Errorf("Complain after the first has counted = %+v, want an error", result)
		}
	})
}

func TestComplaintsAreSavedInRecreatedStateFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := newNode(t, nil, sharing)
		spam := node.deliver("4Xk1ZW2cJh")
		node.complainLater("anna", spam)
		node.verifyNextBatch(t.Context())
		node.complainLater("ben", spam)

		if err := os.Remove(filepath.Join(node.dir, "state.db")); err != nil {
			t.Fatal(err)
		}
		node.complainLater("carl", spam)
		node.crash()

		node.wantState("after the crash", 2, 1)
	})
}

func TestUnblockDiscardsComplaintsDespiteCrash(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := newNode(t, nil, sharing)
		node.complainLater("anna", node.deliver("4Xk1ZW2cJh"))
		node.verifyNextBatch(t.Context())
		node.restart()

		node.options.State.RecordScoreReset(node.options.Block.SourceOf(spammer))
		if err := node.options.State.Sync(); err != nil {
			t.Fatal(err)
		}
		node.crash()

		node.wantState("after the crash", 0, 0)
	})
}

func TestCommitWritesOnlyTheNewComplaint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := newNode(t, nil, sharing)
		submit := func(i int) {
			request := control.Complaint{Reporter: fmt.Sprint("user", i), Address: spammer, Later: true}
			if _, err := node.submit(t.Context(), "root", request); err != nil {
				t.Fatal(err)
			}
			node.options.Counter.Add(source(i), Reporter{NodeHash: uint64(i)}, time.Now(), time.Now())
		}
		const earlier = 1000
		for i := range earlier {
			submit(i)
		}
		node.restart()
		node.restart() // saves the history that the first restart has derived

		submit(earlier)
		size := 0
		node.save(func(key string, value []byte) { size += len(key) + len(value) })

		if size > 1000 {
			t.Errorf("the commit has %d bytes, want at most 1000", size)
		}
	})
}

func TestInvalidRecordDoesNotAffectOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := newNode(t, nil, sharing)
		node.complainLater("anna", node.deliver("4Xk1ZW2cJh"))
		for _, key := range []string{submissionKeyPrefix + "0", sourceKeyPrefix + "45.9.20.8/32", queueKey} {
			node.options.State.Put(key, []byte("{"))
		}

		node.restart()

		node.wantState("after the restart", 1, 0)
	})
}

// BenchmarkComplain measures the time until a complaint is on disk, with queues of several lengths.
func BenchmarkComplain(b *testing.B) {
	for _, length := range []int{0, 2000, 18_000} {
		b.Run(fmt.Sprint("queued=", length), func(b *testing.B) {
			inbox := NewInbox(InboxOptions{
				Block:         config.DefaultBlock(),
				Table:         block.New(block.Options{Origin: "mx1"}),
				State:         storetest.Open(b, b.TempDir()),
				Counter:       NewCounter(),
				UserEstimator: new(UserEstimator),
			})
			request := control.Complaint{Reporter: "anna", Address: spammer, Later: true}
			for range length {
				if _, err := inbox.submit(b.Context(), "root", request); err != nil {
					b.Fatal(err)
				}
			}
			if err := inbox.sync(); err != nil {
				b.Fatal(err)
			}

			for b.Loop() {
				if _, err := inbox.Complain(b.Context(), "root", request); err != nil {
					b.Fatal(err)
				}
				inbox.queue = inbox.queue[:length] // keeps the queue below its limit
			}
		})
	}
}
