package commands

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"testing"

	"github.com/mxshield/mxshield/agent/bounded"
	"github.com/mxshield/mxshield/agent/control"
)

func (d *fakeAgent) Complain(_ context.Context, _ string, c control.Complaint) (control.ComplaintResult, error) {
	who := "this user"
	does := "reports"
	what := fmt.Sprintf("a message of %d bytes", len(c.Text))
	when := ""
	if c.Reporter != "" {
		who = c.Reporter
	}
	if c.NotSpam {
		does = "withdraws"
	}
	if c.Address.IsValid() {
		what = c.Address.String()
	}
	if c.Later {
		when = ", later"
	}
	return control.ComplaintResult{Words: who + " " + does + " " + what + when}, nil
}

// overloadedListener closes the first connections, like an agent that has no free connection slot.
type overloadedListener struct {
	net.Listener
	remainingDrops int
}

func (l *overloadedListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	for ; err == nil && l.remainingDrops > 0; l.remainingDrops-- {
		c.Close()
		c, err = l.Listener.Accept()
	}
	return c, err
}

// TestComplainRetriesDroppedConnections checks that no complaint is lost when a user moves hundreds of messages to Junk
// at once.
func TestComplainRetriesDroppedConnections(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "sock")
	mail := filepath.Join(t.TempDir(), "mail")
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
		done <- control.NewServer(newFakeAgent(), slog.New(slog.DiscardHandler)).Run(ctx, &overloadedListener{l, 3})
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

func TestReadMessageRejectsEndlessInput(t *testing.T) {
	if _, err := readMessage("/dev/zero", nil); !errors.Is(err, bounded.ErrTooLarge) {
		t.Errorf("reading /dev/zero returned %v, want %v", err, bounded.ErrTooLarge)
	}
}
