package control_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// This example blocks an IP address, asks why it is blocked, and handles a rejected request.
func Example() {
	socket, stop := startExampleAgent() // a real agent listens on control.DefaultSocket
	defer stop()

	ctx := context.Background()
	client := control.NewClient(socket, 30*time.Second)

	request := control.BlockRequest{Prefix: "203.0.113.7", For: "2h", Reason: "ticket 4711"}
	var done control.Done
	if err := client.Post(ctx, "/v1/block", request, &done); err != nil {
		log.Fatal(err)
	}

	var why control.Why
	if err := client.Get(ctx, "/v1/why", url.Values{"prefix": {"203.0.113.7"}}, &why); err != nil {
		log.Fatal(err)
	}
	if entry := why.Decision.By; why.Decision.Drop {
		fmt.Println(entry.Prefix, "is blocked:", entry.Reason)
	}

	// A rejected request returns an *Error, which may have a hint for the user.
	request.For = "soon"
	err := client.Post(ctx, "/v1/block", request, &done)
	if rejection, ok := errors.AsType[*control.Error](err); ok {
		fmt.Println(rejection.Status, rejection.Text)
		fmt.Println(rejection.Hint)
	}

	// Output:
	// 203.0.113.7/32 is blocked: ticket 4711
	// 400 invalid duration "soon"
	// use a value such as 90m, 72h, 3d or forever
}

// exampleAgent has a block table, and serves only the requests of the example.
type exampleAgent struct {
	control.Agent
	table *block.Table
}

func (a exampleAgent) Block(_ string, p netip.Prefix, d time.Duration, _ bool, reason string) (block.Result, error) {
	now := time.Now()
	return a.table.Apply(block.Entry{
		Kind:   block.Block,
		Prefix: p,
		Cause:  block.Manual,
		Scope:  block.ScopeAll,
		Until:  now.Add(d),
		Reason: reason,
	}, now)
}

func (a exampleAgent) WhyInCluster(_ context.Context, p netip.Prefix) (control.Why, error) {
	return control.Why{Prefix: p, Decision: a.table.Decide(p, time.Now())}, nil
}

// startExampleAgent serves an exampleAgent on a temporary socket until stop is called.
func startExampleAgent() (socket string, stop func()) {
	dir, err := os.MkdirTemp("", "mxshield")
	if err != nil {
		log.Fatal(err)
	}
	socket = filepath.Join(dir, "control.sock")
	listener, err := control.Listen(socket)
	if err != nil {
		log.Fatal(err)
	}

	agent := exampleAgent{table: block.New(block.Options{Origin: "mx1"})}
	server := control.NewServer(agent, slog.Default())

	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() {
		if err := server.Run(ctx, listener); err != nil {
			log.Fatal(err)
		}
	})

	return socket, func() {
		cancel()
		running.Wait()
		os.RemoveAll(dir)
	}
}
