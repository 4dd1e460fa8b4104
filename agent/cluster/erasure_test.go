package cluster_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/gossip"
)

const forgetPath = "/v1/accounts/forget"

func forgetAccount(n *agenttest.Node, login string) string {
	var done control.Done
	n.Post(forgetPath, control.AccountRequest{Login: login}, &done)
	return done.Words
}

func mustFailToForget(t *testing.T, n *agenttest.Node, login string) *control.Error {
	t.Helper()
	err := n.Client().Post(t.Context(), forgetPath, control.AccountRequest{Login: login}, new(control.Done))
	failure, ok := errors.AsType[*control.Error](err)
	if !ok || failure.Status != http.StatusInternalServerError {
		t.Fatalf("%s: forgetting %s returned %v, want an error with status 500", n.Name, login, err)
	}
	return failure
}

// wantErased checks that text is in none of the files that a node has written, except as part of the kept names.
func wantErased(t *testing.T, n *agenttest.Node, text string, kept ...string) {
	t.Helper()
	err := filepath.WalkDir(n.Path(""), func(path string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() || entry.Name() == "mail.log" {
			return err
		}
		content, err := os.ReadFile(path)
		for _, name := range kept {
			content = bytes.ReplaceAll(content, []byte(name), nil)
		}
		if bytes.Contains(bytes.ToLower(content), []byte(text)) {
			t.Errorf("%s contains %q, want it erased", path, text)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}

func wantAccount(t *testing.T, n *agenttest.Node, login string, want bool) {
	t.Helper()
	if got := account(n, login).Login == login; got != want {
		t.Errorf("%s has the account %s: %t, want %t", n.Name, login, got, want)
	}
}

// logAlias logs in with a full login and with its local part, so that the node takes them for one account.
func logAlias(n *agenttest.Node, login, client string) {
	local, _, _ := strings.Cut(login, "@")
	for _, days := range []int{4, 2} {
		at := time.Now().UTC().AddDate(0, 0, -days).Format(time.RFC3339)
		for _, name := range []string{local, login} {
			n.AppendLog(fmt.Sprintf("%s mx dovecot: imap-login: Login: user=<%s>, method=PLAIN, rip=%s, "+
				"lip=192.0.2.11, mpid=7, TLS, session=<s>\n", at, name, client))
		}
	}
	n.Await("the alias", func() bool { return len(account(n, login).Also) == 1 })
}

func TestErasureReachesPeerThatAloneKnowsTheAccount(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	mx1, mx2 := c.Add(defaultConfig), c.Add(defaultConfig)
	c.AwaitMembers()

	similar := []string{"yorick@example.net", "yorick@example.org.uk", "lyorick@example.org"}
	for _, login := range append(similar, "yorick@example.org") {
		logIn(mx2, login, "198.18.3.3")
	}
	damaged := mx2.Path("state.db.corrupt-" + time.Now().UTC().Format("20060102T150405.000Z"))
	if err := os.WriteFile(damaged, []byte("yorick@example.org"), 0o600); err != nil {
		t.Fatal(err)
	}

	wantContains(t, "result for the local part", forgetAccount(mx1, "yorick"), "similar logins were kept on mx2")
	wantAccount(t, mx2, "yorick@example.org", true)

	wantContains(t, "result", forgetAccount(mx1, "Yorick@example.org"), "on this node and 1 peer")
	wantAccount(t, mx2, "yorick@example.org", false)
	wantErased(t, mx2, "yorick", similar...)
	if _, err := os.Stat(damaged); err == nil {
		t.Errorf("%s exists, want it deleted", damaged)
	}
	for _, login := range similar {
		wantAccount(t, mx2, login, true)
	}
}

func TestErasureCoversAliasThatOnlyOnePeerKnows(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	mx1, mx2, mx3, mx4 := c.Add(defaultConfig), c.Add(defaultConfig), c.Add(defaultConfig), c.Add(defaultConfig)
	c.AwaitMembers()
	logIn(mx1, "yorick", "198.18.3.3")
	logAlias(mx2, "yorick@example.org", "198.18.3.3")
	logIn(mx3, "yorick", "198.18.3.3")
	logAlias(mx4, "yorick@example.net", "198.18.4.4") // another user

	forgetAccount(mx1, "yorick@example.org")

	for _, n := range []*agenttest.Node{mx1, mx2, mx3} {
		wantErased(t, n, "yorick")
	}
	wantAccount(t, mx4, "yorick@example.net", true)
}

// The audit trail is kept for longer than the records of an account.
func TestErasureReachesTextsOnPeerWithoutTheAccount(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	mx1, mx2 := c.Add(defaultConfig), c.Add(defaultConfig)
	c.AwaitMembers()

	const login = `corp\o'yorick`
	var done control.Done
	mx2.Post("/v1/off", map[string]string{"reason": "for " + strings.ToUpper(login) + ", not o'horatio"}, &done)
	mx2.Post("/v1/on", struct{}{}, &done)
	if state, _ := os.ReadFile(mx2.Path("state.db")); !bytes.Contains(state, []byte("YORICK")) {
		t.Fatal("the audit trail lacks the login")
	}

	forgetAccount(mx1, login)

	wantErased(t, mx2, "yorick")
	if state, _ := os.ReadFile(mx2.Path("state.db")); !bytes.Contains(state, []byte("horatio")) {
		t.Error("the audit trail has lost another name")
	}
}

func TestErasureNamesPeerThatHasNotErased(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	mx1, mx2 := c.Add(defaultConfig), c.Add(defaultConfig)
	c.AwaitMembers()
	logIn(mx1, "yorick@example.org", "198.18.3.3")
	logIn(mx2, "yorick@example.org", "198.18.3.3")
	wantFailure := func(problem, remedy string) {
		t.Helper()
		failure := mustFailToForget(t, mx1, "yorick@example.org")
		wantContains(t, "error", failure.Text, "may remain on mx2 (", problem)
		wantContains(t, "hint", failure.Hint, "on mx2, "+remedy)
	}

	var done control.Done
	mx2.Post("/v1/origin", control.OriginRequest{Do: "suspend", Node: "mx1"}, &done)
	wantFailure("it has suspended mx1", "run `mxshieldctl origin resume mx1`")
	wantErased(t, mx1, "yorick")
	wantAccount(t, mx2, "yorick@example.org", true)
	mx2.Post("/v1/origin", control.OriginRequest{Do: "resume", Node: "mx1"}, &done)

	mx2.Stop()
	mx1.Await("mx2 is down", func() bool { return mx1.Peer("mx2").State != "alive" })
	wantFailure("it does not respond", "start the agent")

	// A directory that is not empty takes the place of the copy of the state file.
	obstacle := mx2.Path("state.db.new")
	if err := os.MkdirAll(filepath.Join(obstacle, "entry"), 0o700); err != nil {
		t.Fatal(err)
	}
	mx2.Start()
	c.AwaitMembers()
	wantFailure("cannot copy the state file", "check that the disk responds")

	// mx2 has now lost the name, but must still rewrite its file.
	if err := os.RemoveAll(obstacle); err != nil {
		t.Fatal(err)
	}
	forgetAccount(mx1, "yorick@example.org")
	wantErased(t, mx2, "yorick")
}

func TestErasureFailsOnPeerWithoutSupportAndSendsNoName(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	mx1 := c.Add(defaultConfig)

	var requests agenttest.LogBuffer
	old, err := gossip.Open(gossip.Options{
		Name:    "old",
		Bind:    c.Addr(99) + ":0",
		KeyFile: mx1.Path("cluster.key"),
		Wire:    agenttest.CurrentWire,
		Peers:   []string{mx1.Bind},
		Query: func(_ context.Context, _ string, request []byte) []byte {
			requests.Write(request)
			return []byte(`{"error": "peer cannot parse the request"}`) // the response to any unknown request
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer old.Close()
	mx1.Await("the peer has joined", func() bool { return mx1.Status().Cluster.Alive == 1 && len(old.Peers()) == 1 })

	failure := mustFailToForget(t, mx1, "yorick@example.org")
	wantContains(t, "error", failure.Text, "may remain on old (its response is malformed)")
	wantContains(t, "hint", failure.Hint, "on old, check the agent's version")
	if sent := requests.String(); sent == "" || strings.Contains(sent, "yorick") {
		t.Errorf("the requests are %q, want one without the name", sent)
	}
}

// A node that hashes with another key finds nothing, which must not count as an erasure.
func TestErasureWithAnotherKeyIsRejected(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	mx1 := c.Add(defaultConfig)
	peer := c.AddReplica("mx9", agenttest.CurrentWire, mx1.Bind).Gossip
	mx1.Await("the peer has joined", func() bool { return mx1.Status().Cluster.Alive == 1 && len(peer.Peers()) == 1 })

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	response, err := peer.Query(ctx, "mx1", []byte(`{"erasure_id": "1", "key_check": [1]}`))
	if err != nil {
		t.Fatal(err)
	}
	wantContains(t, "response", string(response), "it uses another cluster key")
}
