package commands

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"testing"

	"github.com/mxshield/mxshield/agent/control"
)

func (d *desk) Complain(_ context.Context, _ string, c control.Complaint) (control.Complained, error) {
	who, does, what, when := "this user", "complains about", fmt.Sprintf("a mail of %d bytes", len(c.Text)), ""
	if c.Reporter != "" {
		who = c.Reporter
	}
	if c.NotSpam {
		does = "takes back"
	}
	if c.Address.IsValid() {
		what = c.Address.String()
	}
	if c.Later {
		when = ", later"
	}
	return control.Complained{Words: who + " " + does + " " + what + when}, nil
}

// crowded closes the first connections, as an agent does that has no place left.
type crowded struct {
	net.Listener
	closes int
}

func (l *crowded) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	for ; err == nil && l.closes > 0; l.closes-- {
		c.Close()
		c, err = l.Listener.Accept()
	}
	return c, err
}

// TestComplainInACrowd: somebody moves hundreds of mails to Junk at once, and no complaint is lost.
func TestComplainInACrowd(t *testing.T) {
	socket, mail := filepath.Join(t.TempDir(), "sock"), filepath.Join(t.TempDir(), "mail")
	if err := os.WriteFile(mail, bytes.Repeat([]byte("Subject: spam\n"), 1<<15), 0o600); err != nil {
		t.Fatal(err)
	}
	l, err := control.Listen(socket)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() {
		done <- control.NewServer(newDesk(), slog.New(slog.DiscardHandler)).Run(ctx, &crowded{l, 3})
	}()
	t.Cleanup(func() {
		cancel()
		<-done
	})
	var stdout, stderr bytes.Buffer
	if code := run(t.Context(), []string{"mxshieldctl", "--socket", socket, "complain", "--later", mail}, &stdout, &stderr); code != exitOK {
		t.Errorf("exit %d: %s", code, &stderr)
	}
}
