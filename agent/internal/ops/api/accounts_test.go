package api_test

import (
	"bytes"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/internal/logs/stream"
)

// The login must be erased from memory and from the state file, while text about other accounts is kept.
func TestForgetAccountErasesLogin(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t)
	now := time.Now()
	var log agenttest.MailLog
	log.Login(now, "anna@example.org", "203.0.113.7")
	log.Login(now, "joanna@example.org", "203.0.113.8")
	log.DistributedBruteForce(now, "anna@example.org", 200)
	log.Login(now, "anna@example.org", "192.0.2.7")
	agent.ProcessLog(&log)
	agent.State.RecordManual("root", "block", netip.MustParsePrefix("192.0.2.9/32"), "guesses anna@example.org. Not Joanna@example.org")
	agent.Logins.ForceSave()
	if err := agent.State.SyncAll(); err != nil {
		t.Fatal(err)
	}
	if a, err := agent.Server.Accounts("anna"); err != nil || len(a.Accounts) != 1 || len(a.Accounts[0].Cases) != 2 {
		t.Fatalf("%+v, %v", a, err)
	}
	if a := agent.Restart(t).Accounts.QueryAccounts("anna", now); len(a.Accounts) != 1 || a.Accounts[0].Guessed == nil {
		t.Fatalf("after a restart: %+v", a)
	}
	if done, err := agent.Server.ForgetAccount("root", "anna"); err != nil || !strings.HasSuffix(done.Words, ": anna@example.org") {
		t.Errorf("the reply does not name the remaining account anna@example.org: %q, %v", done.Words, err)
	}
	if _, err := agent.Server.ForgetAccount("root", "Anna@example.org"); err != nil {
		t.Fatal(err)
	}
	state, err := os.ReadFile(agent.Config.StatePath)
	if err != nil {
		t.Fatal(err)
	}
	if rest := bytes.ReplaceAll(bytes.ToLower(state), []byte("joanna@"), nil); bytes.Contains(rest, []byte("anna@")) {
		i := bytes.Index(rest, []byte("anna@"))
		t.Errorf("the state file still contains the login: %q", rest[max(0, i-100):i+50])
	}
	h, err := agent.State.History(netip.MustParsePrefix("192.0.2.9/32"), 9)
	if err != nil || len(h) != 1 || h[0].Detail != "guesses (forgotten). Not Joanna@example.org" {
		t.Errorf("%+v, %v", h, err)
	}
	for login, want := range map[string]int{"anna": 0, "joanna": 1} {
		if a := agent.Restart(t).Accounts.QueryAccounts(login, now); len(a.Accounts) != want {
			t.Errorf("%s: %+v", login, a)
		}
	}
}

// A login without a domain is not shortened in the log lines of a block's evidence.
func TestForgetAccountErasesLoginFromEvidence(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t)
	batch := &stream.Batch{Input: "file:/log", ReadTime: time.Now()}
	for _, name := range strings.Fields("yorick a b c d e f g h i") {
		batch.Lines = append(batch.Lines, []byte(batch.ReadTime.Format(time.Stamp)+" mx dovecot: imap-login: "+
			"Disconnected (auth failed, 1 attempts in 2 secs): user=<"+name+">, method=PLAIN, rip=192.0.2.9, lip=192.0.2.1"))
	}
	agent.Pipeline.Process(batch)
	agent.Commit(t)
	count := func() int {
		state, err := os.ReadFile(agent.Config.StatePath)
		if err != nil {
			t.Fatal(err)
		}
		samples := strings.Join(agent.History.Samples(netip.MustParsePrefix("192.0.2.9/32")), " ")
		return bytes.Count(state, []byte("yorick")) + strings.Count(samples, "yorick")
	}
	if n := count(); n < 2 {
		t.Fatalf("the login occurs %d times, want it in the evidence and in the samples", n)
	}
	if _, err := agent.Server.ForgetAccount("root", "yorick"); err != nil {
		t.Fatal(err)
	}
	if n := count(); n != 0 {
		t.Errorf("after forget, the login occurs %d times, want 0", n)
	}
	if e := agent.Evidence.Stored(netip.MustParsePrefix("192.0.2.9/32")); e == nil || len(e.Samples) != 5 {
		t.Errorf("after forget, the evidence is %+v, want five log lines", e)
	}
}
