package commands

import (
	"bytes"
	"context"
	"fmt"
	"net/url"
	"os"
	"os/signal"
	"runtime/debug"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/ctl/internal/screen"
)

// watcher keeps the screen of top up to date. cmd_top_page.go says what it shows.
type watcher struct {
	ctl     *ctl
	ctx     context.Context
	command []string    // the beginning of every command line: this program, and where the agent is
	done    chan func() // what others have found out, for the goroutine of the screen
	asking  bool
	topPage
}

// watch draws top until somebody quits.
func watch(x *cli.Context, c *ctl, first *control.Top) error {
	ctx, stop := signal.NotifyContext(x.Context, syscall.SIGHUP, syscall.SIGQUIT)
	defer stop()
	w := &watcher{ctl: c, ctx: ctx, done: make(chan func()), command: []string{"mxshieldctl", "--socket", c.socket, "--pins", c.pins, "--state-dir", c.stateDir}}
	w.helpdesk = c.socket == control.DeskSocket(c.socket).Path
	w.answered(first, time.Now())
	return w.run(os.Stdin, c.file)
}

func (w *watcher) run(in, out *os.File) error {
	s, err := screen.Open(in, out)
	if err != nil {
		return err
	}
	defer s.Close() // also if a panic comes
	second := time.NewTicker(time.Second)
	defer second.Stop()
	for {
		if err := s.Draw(w.draw(s.Width, s.Height, time.Now())); err != nil {
			return err
		}
		select {
		case <-w.ctx.Done():
			return nil
		case <-s.Changed():
			if err := s.Resize(); err != nil {
				return err
			}
		case <-second.C:
			w.ask(s.Height)
		case f := <-w.done:
			f()
		case keys, ok := <-s.Keys():
			if !ok {
				return nil // the terminal has gone
			}
			for _, k := range keys {
				was := w.question
				if w.press(k, s.Height) {
					return nil
				}
				if w.question != was {
					break // pasted text must not answer a new question, and what follows an answer is no command
				}
			}
			if args := w.order; args != nil {
				w.order = nil
				w.carryOut(args)
			}
		}
	}
}

// beside runs f on another goroutine, and what it returns on the screen's. So a panic finds the terminal restored.
func (w *watcher) beside(f func() func()) {
	go func() {
		var then func()
		defer func() {
			if p := recover(); p != nil {
				text := fmt.Sprintf("%v\n%s", p, debug.Stack())
				then = func() { panic(text) }
			}
			select {
			case w.done <- then:
			case <-w.ctx.Done():
			}
		}()
		then = f()
	}()
}

// ask gets new figures, unless the last request is still under way.
func (w *watcher) ask(rows int) {
	if w.asking {
		return
	}
	w.asking = true
	n := strconv.Itoa(min(rows, block.MaxLatest))
	w.beside(func() func() {
		var t control.Top
		err := w.ctl.client.Get(w.ctx, "/v1/top", url.Values{"limit": {n}, "newest": {n}}, &t)
		if err == nil && t.Live == nil {
			err = fmt.Errorf("an older one has started")
		}
		return func() {
			w.asking = false
			if w.trouble = err; err == nil {
				w.answered(&t, time.Now())
			}
		}
	})
}

// carryOut runs a command of this program, and shows what it prints.
func (w *watcher) carryOut(args []string) {
	title := "mxshieldctl " + strings.Join(args, " ")
	w.text = &textPage{title: title, lines: []string{"one moment ..."}}
	w.beside(func() func() {
		var out bytes.Buffer
		run(w.ctx, append(w.command[:len(w.command):len(w.command)], args...), &out, &out)
		return func() {
			if w.text != nil && w.text.title == title { // otherwise nobody waits for it any more
				w.text.lines = strings.Split(strings.TrimRight(out.String(), "\n"), "\n")
			}
		}
	})
}
