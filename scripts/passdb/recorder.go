//go:build linux

package main

import (
	"bytes"
	"cmp"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rogpeppe/go-internal/txtar"

	"github.com/mxshield/mxshield/scripts/lab"
)

const (
	// loginInterval separates the logins of a client. It exceeds the second in which Dovecot reads a passwd-file once.
	loginInterval = 1300 * time.Millisecond
	// replyTimeout exceeds the minute for which Dovecot waits for a database.
	replyTimeout = 100 * time.Second
	// logDelay is the time that the servers get to log the end of the last session.
	logDelay = 3 * time.Second
)

// microseconds matches a timestamp up to its fraction of a second, which is removed because it compresses badly.
var microseconds = regexp.MustCompile(`(?m)^([-0-9T:]+)\.\d+`)

//go:embed functions.sh
var shellFunctions string

// A recorder runs one scenario with one release of Dovecot.
type recorder struct {
	scenario scenario
	release  release
	verbose  bool // the value of auth_verbose

	topology    *lab.Topology
	postfix     *lab.Postfix
	tokenServer *http.Server
	clients     int // number of client addresses in use

	recordings []txtar.File
}

func (r *recorder) name() string {
	if r.verbose {
		return r.release.version + "/verbose"
	}
	return r.release.version + "/default"
}

// record starts the servers and records the logins. It then breaks the database, and records them again.
func (r *recorder) record(ctx context.Context) (err error) {
	root, err := lab.Root(ctx, lab.CacheDir(), r.release.kind, func(message string) { fmt.Println(message) })
	if err != nil {
		return err
	}
	l, err := lab.New()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, l.Close()) }()

	if r.topology, err = l.StandardTopology(); err != nil {
		return err
	}
	host := r.topology.MX[0]
	if r.tokenServer, err = startTokenServer(ctx, host, r.scenario.accounts()); err != nil {
		return err
	}
	defer r.tokenServer.Close()

	options := lab.Options{Syslog: "iso", Mailboxes: true, Edit: r.addDovecotConfig}
	if r.postfix, err = lab.StartPostfix(ctx, host, root, filepath.Join(l.Dir(), "postfix"), options); err != nil {
		return err
	}

	const useConfig = "cp /etc/dovecot/scenario.conf /etc/dovecot/dovecot.conf\nreload\n"
	if err := r.recordState(ctx, "up", r.scenario.text("start")+useConfig); err != nil {
		return err
	}

	stop := r.scenario.text("stop")
	if stop == "" {
		return nil
	}
	r.tokenServer.Close()
	return r.recordState(ctx, "down", stop)
}

// addDovecotConfig adds the scenario's configuration to the files of the lab. Dovecot starts with that of the lab,
// because the databases can be started only in a running server's root.
func (r *recorder) addDovecotConfig(files map[string]string) {
	// Remove the lab's passdb, and restore the default delay of a failed login.
	config := strings.Replace(files["dovecot/dovecot.conf"], "auth_failure_delay = 0\n", "", 1)
	before, passdb, _ := strings.Cut(config, "passdb ")
	_, after, _ := strings.Cut(passdb, "}\n")

	config = before + after + r.scenario.text(r.release.version)
	if r.verbose {
		config += "auth_verbose = yes\n"
	}
	files["dovecot/scenario.conf"] = config
}

// recordState runs a script that brings the database into a state, and records the logins of all clients.
func (r *recorder) recordState(ctx context.Context, state, script string) error {
	earlier, err := os.ReadFile(r.postfix.LogPath())
	if err != nil {
		return err
	}
	if err := r.runScript(script); err != nil {
		return err
	}

	var recording []byte
	var errs []error
	for _, roles := range r.scenario.rounds(state == "down") {
		clients := r.newClients(roles)
		r.runClients(ctx, clients)
		for _, c := range clients {
			recording = fmt.Appendf(recording, "# %s %s %s\n", c.addr, c.protocol, c.role.name)
			errs = append(errs, r.check(c, state))
		}
	}

	time.Sleep(logDelay)
	log, err := os.ReadFile(r.postfix.LogPath())
	if err != nil {
		return err
	}
	log = log[len(earlier):]
	if err := errors.Join(errs...); err != nil {
		return cmp.Or(ctx.Err(), fmt.Errorf("while the database is %s: %w\n%.1500s", state, err, dovecotLines(log)))
	}

	recording = append(recording, microseconds.ReplaceAll(log, []byte("$1"))...)
	r.recordings = append(r.recordings, txtar.File{Name: r.name() + "/" + state, Data: recording})
	return ctx.Err()
}

// dovecotLines returns Dovecot's lines of a log, for an error message.
func dovecotLines(log []byte) []byte {
	var lines []byte
	for line := range bytes.Lines(log) {
		if bytes.Contains(line, []byte(" dovecot: ")) {
			lines = append(lines, line...)
		}
	}
	return lines
}

// runScript runs a shell script in the server's root.
func (r *recorder) runScript(script string) error {
	// The output goes to a file, because Run would wait for the daemons that inherit it.
	const wrapper = `sh -ec "$0" >/tmp/script.log 2>&1 || { cat /tmp/script.log; exit 1; }`
	_, err := r.postfix.Run("env",
		"ACCOUNTS="+strings.Join(r.scenario.accounts(), " "),
		"STAFF="+strings.Join(staff.loginNames(), " "),
		"HASH="+passwordHash,
		"sh", "-c", wrapper, shellFunctions+"mkdir -p /srv\n"+script)
	return err
}

// A client plays a role over one protocol.
type client struct {
	role     role
	protocol string // "smtp" or "imap"
	addr     netip.Addr
	accepted atomic.Int32 // number of successful logins
}

// newClients returns an SMTP and an IMAP client for each role. Each has a /24 of its own.
func (r *recorder) newClients(roles []role) []*client {
	var clients []*client
	for _, role := range roles {
		for _, protocol := range []string{"smtp", "imap"} {
			r.clients++
			addr := lab.Sources(lab.Attack4, r.clients)[r.clients-1]
			clients = append(clients, &client{role: role, protocol: protocol, addr: addr})
		}
	}
	return clients
}

// runClients runs all logins of the clients. A login does not wait for the one before, which may take a minute.
func (r *recorder) runClients(ctx context.Context, clients []*client) {
	var wg sync.WaitGroup
	for i := range namesPerClient {
		for _, c := range clients {
			wg.Go(func() { c.logIn(ctx, r.topology.Net, c.role.loginNames()[i]) })
			time.Sleep(loginInterval / time.Duration(len(clients)))
		}
	}
	wg.Wait()
}

// logIn tries one login in a session of its own. An SMTP client that is accepted sends a message, because Postfix
// does not log the login otherwise.
func (c *client) logIn(ctx context.Context, host *lab.Host, name string) {
	talk := lab.Talk{Connect: replyTimeout, Reply: replyTimeout}

	var result lab.Result
	if c.protocol == "smtp" {
		options := lab.LegitimateOptions{Talk: talk, User: name, Password: c.role.password}
		result = lab.SendLegitimateMail(ctx, host, c.addr, netip.AddrPortFrom(lab.MX4, 587), options).Result
	} else {
		options := lab.MailboxOptions{Talk: talk, Attempts: 1, Users: []string{name}, Password: c.role.password}
		result = lab.RunMailboxBruteForce(ctx, host, c.addr, netip.AddrPortFrom(lab.MX4, 143), options)
	}
	c.accepted.Add(int32(result.Accepted))
}

// check returns an error if the logins have not ended as the state of the database implies. The recording would then
// show something else than its name says.
func (r *recorder) check(c *client, state string) error {
	got := int(c.accepted.Load())

	var ok bool
	switch {
	case c.role.password != rightPassword:
		ok = got == 0
	case state == "up" || c.role == staff: // some logins may time out, on a busy machine or behind the other database
		ok = got > 0
	case r.scenario.name == "file-deleted": // see its archive
		ok = true
	default:
		ok = got == 0
	}
	if !ok {
		return fmt.Errorf("%d of %d logins of %s over %s succeeded", got, namesPerClient, c.role.name, c.protocol)
	}
	return nil
}
