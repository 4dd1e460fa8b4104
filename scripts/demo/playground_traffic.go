//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/scripts/lab"
)

// This file has the playground's commands attack and send. The process that owns the cluster carries them out. The
// shell asks it over HTTP on a Unix socket, so that Ctrl-C cancels a command by closing its connection.

// blockTimeout is how long the command attack waits for a block. None follows if the client is exempt.
const blockTimeout = 5 * time.Second

func trafficSocket(clusterDir string) string { return filepath.Join(clusterDir, "traffic", "sock") }

// requestTraffic runs a command against the shell's current node, and prints the result.
func requestTraffic(ctx context.Context, command string, args []string) error {
	from, err := netip.ParseAddr(strings.Join(args, " "))
	if err != nil || !lab.Attack4.Contains(from) && !lab.Senders4.Contains(from) {
		return fmt.Errorf("expected one client address in %s or %s, as in: %s 198.18.1.9",
			lab.Attack4, lab.Senders4, command)
	}

	target := fmt.Sprintf("http://playground/%s/%s/%s", command, os.Getenv("PLAYGROUND_NODE"), from)
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, target, nil)
	if err != nil {
		return err
	}
	transport := &http.Transport{DialContext: func(context.Context, string, string) (net.Conn, error) {
		return net.Dial("unix", trafficSocket(os.Getenv("PLAYGROUND_DIR")))
	}}
	response, err := transport.RoundTrip(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()

	text, err := io.ReadAll(response.Body)
	if err != nil {
		return err
	}
	if response.StatusCode != http.StatusOK {
		return errors.New(strings.TrimSpace(string(text)))
	}
	fmt.Println(string(text))
	return nil
}

// serveTraffic answers requestTraffic until the returned server is closed.
func (c *cluster) serveTraffic() (*http.Server, error) {
	socket := trafficSocket(c.dir)
	if err := os.Mkdir(filepath.Dir(socket), 0o700); err != nil { // other users can enter a lab's directory
		return nil, err
	}
	listener, err := net.Listen("unix", socket)
	if err != nil {
		return nil, err
	}

	mux := http.NewServeMux()
	mux.Handle("POST /attack/{node}/{from}", trafficCommand(c.attack))
	mux.Handle("POST /send/{node}/{from}", trafficCommand(c.send))
	server := &http.Server{Handler: mux}
	go func() { _ = server.Serve(listener) }()
	return server, nil
}

// A trafficCommand connects from a client to the host with the given index, and describes what happened.
type trafficCommand func(ctx context.Context, host int, from netip.Addr) (string, error)

func (command trafficCommand) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	host := slices.Index(hostNames, r.PathValue("node"))
	from, err := netip.ParseAddr(r.PathValue("from"))
	if host < 0 || err != nil {
		http.Error(w, "unknown node or invalid address", http.StatusBadRequest)
		return
	}

	text, err := command(r.Context(), host, from)
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	fmt.Fprint(w, text)
}

// attack runs a dictionary attack, and waits for the block.
func (c *cluster) attack(ctx context.Context, host int, from netip.Addr) (string, error) {
	text, err := c.guessRecipients(ctx, host, from)
	if err != nil {
		return "", err
	}

	ctx, cancel := context.WithTimeout(ctx, blockTimeout)
	defer cancel()
	if err := c.waitForBlockState(ctx, wantBlocked, from); err != nil {
		return fmt.Sprintf("%s\n%v. For the reason, run: mxshieldctl why %s", text, err, from), nil
	}
	if c.isLogOnly() {
		return text + "\nAll three nodes block it (dry run).", nil
	}
	return text + "\nAll three nodes block it.", nil
}

// guessRecipients tries enough nonexistent recipients to get a new client blocked.
func (c *cluster) guessRecipients(ctx context.Context, host int, from netip.Addr) (string, error) {
	h := c.hosts[host]
	if c.isLogOnly() {
		text := fmt.Sprintf("%s logged %d unknown recipients from %s.", h.name, recipientsPerSession, from)
		return text, h.writeSession(from, recipientsPerSession, replyUnknownUser)
	}

	// The pause lets the block take effect between two sessions.
	opts := lab.DictionaryOptions{Recipients: 20, PerSession: 5, Pause: 300 * time.Millisecond}
	result := lab.RunDictionaryAttack(ctx, c.clientHost, from, smtpAddr(host), opts)
	if result.Rejected == 0 {
		return describeFailure(h, from, result), nil
	}
	recipients := hint.Count(result.Rejected, "unknown recipient", "unknown recipients")
	return fmt.Sprintf("%s rejected %s from %s.", h.name, recipients, from), nil
}

// send makes one attempt to deliver a legitimate message.
func (c *cluster) send(ctx context.Context, host int, from netip.Addr) (string, error) {
	h := c.hosts[host]
	if c.isLogOnly() {
		if h.checkBlocked(ctx, wantBlocked, []netip.Addr{from}) == nil {
			return fmt.Sprintf("%s blocks %s, so the connection would time out (dry run).", h.name, from), nil
		}
		return fmt.Sprintf("%s logged an accepted message from %s.", h.name, from), h.writeDelivery(from)
	}

	result := lab.SendLegitimateMail(ctx, c.clientHost, from, smtpAddr(host), lab.LegitimateOptions{})
	if result.Accepted == 0 {
		return describeFailure(h, from, result.Result), nil
	}
	return fmt.Sprintf("%s accepted a message from %s.", h.name, from), nil
}

// describeFailure says how a client's session has failed.
func describeFailure(h *mailHost, from netip.Addr, result lab.Result) string {
	if result.Blocked() {
		return fmt.Sprintf("The connection from %s to %s timed out.", from, h.name)
	}
	return fmt.Sprintf("The session from %s to %s failed: %s", from, h.name, result.Last)
}
