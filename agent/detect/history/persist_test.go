package history

import (
	"log/slog"
	"path/filepath"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/parse/maillog"
	"github.com/mxshield/mxshield/agent/store"
)

// restart saves the history to a new state file and loads it again. edit may change the records before they are
// written.
func (h *host) restart(t *testing.T, edit func(*store.Batch)) (rejected []error) {
	t.Helper()
	var batch store.Batch
	h.Senders.ForceSave()
	h.SaveChanges(&batch, h.now)
	edit(&batch)

	path := filepath.Join(t.TempDir(), "state.db")
	file, _, err := store.Open(path, h.now)
	if err != nil {
		t.Fatal(err)
	}
	if err := file.Commit(&batch); err != nil {
		t.Fatal(err)
	}
	file.Close()

	state, _, err := store.OpenWriter(store.WriterOptions{
		Path:  path,
		Node:  "mx1",
		Log:   slog.New(slog.DiscardHandler),
		Table: block.New(block.Options{Origin: "mx1"}),
	})
	if err != nil {
		t.Fatal(err)
	}
	defer state.Close()
	if _, err := state.Load(store.LoadFuncs{}); err != nil {
		t.Fatal(err)
	}

	h.History = New(score.DefaultConfig())
	_, err = h.Load(state, func(err error) { rejected = append(rejected, err) }, h.now)
	if err != nil {
		t.Fatal(err)
	}
	return rejected
}

func TestHistorySurvivesRestart(t *testing.T) {
	const recipient = 7 << 32 // the hash of an address; its upper half identifies the mailbox
	h := after(mail, wait(day), mail, login, events(maillog.AuthFailure, 3))
	h.observe(maillog.Event{Kind: maillog.Recipient, OrigRecipient: recipient})
	installed := h.now.Add(-10 * day)
	h.SetInstallTime(installed)
	want := h.Standing(client, h.now)

	rejected := h.restart(t, func(*store.Batch) {})
	if len(rejected) > 0 {
		t.Errorf("Load rejected the records %v, want none", rejected)
	}

	got := h.Standing(client, h.now)
	if got.Activity != want.Activity {
		t.Errorf("after a restart, the activity is %+v, want %+v", got.Activity, want.Activity)
	}
	if got.Evidence.Describe() != want.Evidence.Describe() {
		t.Errorf("after a restart, the evidence is %q, want %q", got.Evidence.Describe(), want.Evidence.Describe())
	}

	points := h.observe(maillog.Event{Kind: maillog.UnknownRecipient, User: recipient})
	if points != 0 {
		t.Errorf("the rejection of a local recipient adds %v points, want none", points)
	}
	if !h.InstallTime().Equal(installed) {
		t.Errorf("after a restart, the install time is %v, want %v", h.InstallTime(), installed)
	}
}

// Early releases stored scores, but no known senders.
func TestKnownSendersAreDerivedFromScores(t *testing.T) {
	h := after(mail, wait(time.Hour), mail)
	deleteKnownSenders := func(b *store.Batch) { b.Extra = nil }
	h.restart(t, deleteKnownSenders)

	if a := h.activity(); !a.IsKnownSender() {
		t.Errorf("after a restart, the activity is %+v, want a known sender", a)
	}
}

func TestInvalidRecordIsSkipped(t *testing.T) {
	h := after(mail)

	// This is the key of a set of recent names, but it is too short.
	const malformedKey = "\xffRr\x00\x01\x00\x01"
	rejected := h.restart(t, func(b *store.Batch) { b.SecondaryScores[malformedKey] = []byte{1} })

	if len(rejected) != 1 {
		t.Errorf("Load rejected the records %v, want one", rejected)
	}
	if a := h.activity(); !a.HasAcceptedMail() {
		t.Errorf("after a restart, the activity is %+v, want a client with mail credit", a)
	}
}
