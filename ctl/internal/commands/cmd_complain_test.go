package commands

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"testing"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/bounded"
)

// Complain describes the complaint that it has received.
func (fa *fakeAgent) Complain(_ context.Context, _ string, c control.Complaint) (control.ComplaintResult, error) {
	reporter := cmp.Or(c.Reporter, "this user")
	verb := "reports"
	if c.NotSpam {
		verb = "withdraws"
	}
	subject := fmt.Sprintf("a message of %d bytes", len(c.Text))
	if c.Address.IsValid() {
		subject = c.Address.String()
	}

	words := reporter + " " + verb + " " + subject
	if c.Later {
		words += ", later"
	}
	return control.ComplaintResult{Words: words}, nil
}

// overloadedListener closes the first connections, like an agent that has no free connection slot.
type overloadedListener struct {
	net.Listener
	remainingDrops int
}

func (l *overloadedListener) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil || l.remainingDrops == 0 {
			return c, err
		}
		c.Close()
		l.remainingDrops--
	}
}

// TestComplainRetriesDroppedConnections checks that no complaint is lost when a user moves hundreds of messages to Junk
// at once.
func TestComplainRetriesDroppedConnections(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "sock")
	mail := filepath.Join(t.TempDir(), "mail")
	largeMessage := bytes.Repeat([]byte("Subject: spam\n"), 1<<15)
	if err := os.WriteFile(mail, largeMessage, 0o600); err != nil {
		t.Fatal(err)
	}

	l, err := control.Listen(socket)
	if err != nil {
		t.Fatal(err)
	}
	overloaded := &overloadedListener{Listener: l, remainingDrops: 3}
	stop := startServer(t, newControlServer(newFakeAgent()), overloaded)
	defer stop()

	got := runCtl(t, "--socket", socket, "complain", "--later", mail)

	if got.code != exitOK {
		t.Errorf("complain: exit %d with %q, want success", got.code, got.stderr)
	}
}

func TestReadMessageRejectsEndlessInput(t *testing.T) {
	if _, err := readMessage("/dev/zero", nil); !errors.Is(err, bounded.ErrTooLarge) {
		t.Errorf("reading /dev/zero returned %v, want %v", err, bounded.ErrTooLarge)
	}
}
