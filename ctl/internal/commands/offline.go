package commands

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/offline"
	"github.com/mxshield/mxshield/bpf"
)

// This file is about an agent that does not answer, because it is dead or hangs. Package offline answers in its place what it can.

// An agent may think so long before it is asked whether it lives, and so long about that: under attack it may be slow.
var patience, morePatience = 2 * time.Second, 5 * time.Second

// without are the requests that can be answered without an agent. True: it changes something.
var without = map[string]bool{
	"/v1/list": false, "/v1/why": false, "/v1/ask": false,
	"/v1/block": true, "/v1/unblock": true, "/v1/allow": true, "/v1/disallow": true, "/v1/orders": true,
}

// places are where an agent leaves what others find when it is dead: flags of every command that looks there.
func places() []cli.Flag {
	return []cli.Flag{
		&cli.StringFlag{Name: "pins", Value: bpf.DefaultPins, Usage: "`FOLDER` of the pinned kernel objects (pins in the config)"},
		&cli.StringFlag{Name: "state-dir", Value: control.DefaultStateDir, Usage: "`FOLDER` of the state file (state in the config)"},
	}
}

// globalPlaces are the same before the command, and in the environment.
func globalPlaces() []cli.Flag {
	list := places()
	for i, name := range []string{"MXSHIELD_PINS", "MXSHIELD_STATE_DIR"} {
		list[i].(*cli.StringFlag).EnvVars = []string{name}
	}
	return list
}

// given returns the value of a flag that may stand before the command or behind it.
func given(x *cli.Context, flag string) string {
	for _, up := range x.Lineage() {
		if up.IsSet(flag) {
			return up.String(flag)
		}
	}
	return x.String(flag)
}

// agentClient asks the agent, or what answers in its place.
type agentClient struct {
	to     *terminal // for notes on what an answer is worth
	client *control.Client
	waits  bool  // as long as somebody said, also for an agent that may hang
	away   *away // nil: as far as is known an agent answers
	hangs  bool  // it is there and does nothing
	// Where the agent is, and where it leaves what others find when it is dead.
	socket, pins, stateDir string
}

// away is what is known of an agent that does not answer.
type away struct {
	err    error           // why no agent answers
	client *control.Client // answers in its place; nil: nobody does
	close  func()
	worth  string // what the answers are worth, and what the kernel still drops
	told   bool   // the user has read that
}

// serviceSocket is in a folder that systemd removes when the agent has stopped.
var serviceSocket = control.DefaultSocket

// starting is how long a command waits for an agent that has no socket yet.
const starting = 3 * time.Second

// starts says whether the agent is about to open its socket. So it is for a moment when a reload changes dry_run or limits.
func (a *agentClient) starts(err error) bool {
	if a.socket != serviceSocket || !errors.Is(err, control.ErrUnreachable) || !errors.Is(err, fs.ErrNotExist) {
		return false
	}
	_, err = os.Stat(filepath.Dir(a.socket))
	return err == nil
}

// reach sends a request to the agent, and waits for one that starts.
func (a *agentClient) reach(ctx context.Context, client *control.Client, send func(context.Context, *control.Client) error) error {
	if a.away != nil {
		return a.away.err
	}
	err := a.try(ctx, client, send)
	for end := time.Now().Add(starting); a.starts(err) && time.Now().Before(end) && ctx.Err() == nil; {
		time.Sleep(20 * time.Millisecond)
		err = a.try(ctx, client, send)
	}
	return err
}

// try sends a request to the agent, and gives up on one that hangs. One that is busy may take its time.
func (a *agentClient) try(ctx context.Context, client *control.Client, send func(context.Context, *control.Client) error) error {
	if a.waits {
		return send(ctx, client)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	answer := make(chan error, 1)
	go func() { answer <- send(ctx, client) }()
	select {
	case err := <-answer:
		return err
	case <-time.After(patience):
	}
	alive := make(chan bool, 1)
	go func() { alive <- a.lives(ctx) }()
	select {
	case err := <-answer:
		return err
	case yes := <-alive:
		if yes || ctx.Err() != nil {
			return <-answer
		}
	}
	cancel()
	if <-answer == nil {
		return nil
	}
	a.hangs = true
	return hint.New("restart it: systemctl restart mxshield-agent; what is blocked stays blocked meanwhile",
		"%w: the one on %s takes requests and hangs", control.ErrUnreachable, a.socket)
}

// lives says whether an agent answers anything at all. Of this request every agent says that it does not know it.
func (a *agentClient) lives(ctx context.Context) bool {
	var answer *control.Error
	err := control.NewClient(a.socket, morePatience).Get(ctx, "/v1/alive", nil, new(struct{}))
	return err == nil || errors.As(err, &answer) && answer.Status != 0
}

// request asks the agent, or who answers in its place.
func (a *agentClient) request(ctx context.Context, client *control.Client, path string, send func(context.Context, *control.Client) error) error {
	err := a.reach(ctx, client, send)
	if !errors.Is(err, control.ErrUnreachable) || errors.Is(err, fs.ErrPermission) {
		return err
	}
	changes, ok := without[path]
	if a.away == nil {
		a.away = &away{err: err, close: func() {}}
		if ok {
			a.standIn(changes)
		}
	}
	if !ok || a.away.client == nil {
		return a.away.err
	}
	err = send(ctx, a.away.client)
	var answer *control.Error
	if errors.As(err, &answer) && answer.Status == http.StatusNotImplemented {
		return hint.New("start it first: systemctl start mxshield-agent", "%w; this takes one that runs", a.away.err)
	}
	if err == nil && !a.away.told {
		a.away.told = true
		fmt.Fprint(a.to.err, a.away.worth)
	}
	return err
}

// standIn opens what the agent has left, and finds out what the answers are worth.
func (a *agentClient) standIn(changes bool) {
	left, err := offline.Open(a.stateDir, a.pins, control.UserWords(uint32(os.Getuid())))
	if err != nil {
		a.away.err = withoutRight(a.away.err, err)
		return
	}
	a.away.client, a.away.close = control.NewLocalClient(left), left.Close
	a.away.worth = fmt.Sprintf("note: %v; %s\nnote: %s\n", a.away.err, worth(left, changes), stillDropped(left.Dropped()))
}

// worth says what an answer without an agent is worth.
func worth(a *offline.Agent, changes bool) string {
	switch {
	case changes:
		return "it carries this out when it starts; until then the kernel lets in whom you let in, and drops nobody new"
	case a.Saved.IsZero():
		return fmt.Sprintf("its state file cannot be read (%v), so this is only what the kernel drops now", a.Trouble)
	case a.Trouble != nil:
		return "this is what can be read of its damaged state file, and what the kernel drops now"
	}
	return fmt.Sprintf("this is what it last saved, at %s, and what the kernel drops now", when(a.Saved))
}

// withoutRight says that root would get an answer, if that is what is wrong.
func withoutRight(away, err error) error {
	if errors.Is(err, fs.ErrPermission) || errors.Is(err, bpf.ErrPermission) {
		return hint.New(fmt.Sprintf("%s does it without an agent", asRoot()), "%w", away)
	}
	return errors.Join(away, err)
}

// asRoot is this command, for root.
func asRoot() string {
	words := slices.Clone(os.Args)
	for i := range words {
		words[i] = shellWord(words[i])
	}
	words[0] = "sudo mxshieldctl"
	return "`" + strings.Join(words, " ") + "`"
}

// stillDropped says what the kernel does without the agent.
func stillDropped(n int) string {
	switch n {
	case 0:
		return "the kernel drops nothing now"
	case 1:
		return "the kernel goes on dropping 1 source until its block ends; `mxshieldctl off` lets it in at once"
	}
	return fmt.Sprintf("the kernel goes on dropping %d sources until their blocks end; `mxshieldctl off` lets all in at once", n)
}

// tellDropped says so behind the error that no agent answers.
func (a *agentClient) tellDropped(err error) {
	if errors.Is(err, fs.ErrPermission) || a.away != nil && a.away.told { // who may not ask
		return
	}
	n, err := offline.Dropped(a.pins)
	if err != nil {
		fmt.Fprintln(a.to.err, "note: what is blocked stays blocked until its end; `sudo mxshieldctl off` lets all in at once")
		return
	}
	fmt.Fprintln(a.to.err, "note: "+stillDropped(n))
}

// stoodIn says whether the answers come from what the agent has left.
func (a *agentClient) stoodIn() bool { return a.away != nil && a.away.client != nil }

// leave closes what standIn has opened.
func (a *agentClient) leave() {
	if a.away != nil {
		a.away.close()
	}
}

// get asks the agent. Tables print what it returns as it is.
func (a *agentClient) get(ctx context.Context, path string, q url.Values, v any) error {
	return a.tame(a.request(ctx, a.client, path, func(ctx context.Context, client *control.Client) error { return client.Get(ctx, path, q, v) }), v)
}

// post asks the agent to change something, by the client that is given.
func (a *agentClient) post(ctx context.Context, client *control.Client, path string, req, v any) error {
	return a.tame(a.request(ctx, client, path, func(ctx context.Context, client *control.Client) error { return client.Post(ctx, path, req, v) }), v)
}

// send is post for a body of any length.
func (a *agentClient) send(ctx context.Context, method, path string, q url.Values, body []byte, v any) error {
	return a.tame(a.request(ctx, a.client, path, func(ctx context.Context, client *control.Client) error {
		return client.Send(ctx, method, path, q, bytes.NewReader(body), v)
	}), v)
}
