//go:build linux

// Command screenshots makes the screenshots of the manual. Run it from the root of the checkout with
// `make screenshots`.
//
// It attacks a real Postfix that is protected by the programs in bin, and captures `mxshieldctl top`, the helpdesk page
// and the self-service page. Everything, including the browser, runs in private network namespaces. It needs root, tmux
// and Chromium.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"github.com/mxshield/mxshield/scripts/lab"
)

const (
	imageDir = "ctl/manual/images"
	timeout  = 10 * time.Minute // includes the first download of Postfix
)

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
		os.Exit(1)
	}
}

func run() (err error) {
	for _, program := range []string{"tmux", "chromium"} {
		if _, err := exec.LookPath(program); err != nil {
			return err
		}
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	l, err := lab.New()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, l.Close()) }()

	h := &mailHost{dir: l.Dir()}
	defer h.stopPrograms()
	if err := h.start(ctx, l); err != nil {
		return err
	}
	if err := h.attack(ctx); err != nil {
		return err
	}

	if err := os.MkdirAll(imageDir, 0o755); err != nil {
		return err
	}
	for name, capture := range map[string]func(context.Context, string) error{
		"top.png":          h.captureTop,
		"helpdesk.png":     h.captureHelpdeskPage,
		"self-service.png": h.captureSelfServicePage,
	} {
		path := filepath.Join(imageDir, name)
		if err := capture(ctx, path); err != nil {
			return fmt.Errorf("capture %s: %w", name, err)
		}
		fmt.Println(path)
	}
	return nil
}

// waitUntil polls check until it returns nil. If ctx ends first, it returns the last error of check.
func waitUntil(ctx context.Context, check func() error) error {
	for {
		err := check()
		if err == nil {
			return nil
		}
		select {
		case <-ctx.Done():
			return err
		case <-time.After(100 * time.Millisecond):
		}
	}
}
