package integration_test

import (
	"net"
	"testing"

	"github.com/emersion/go-smtp"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
)

// A senderRecorder is an SMTP session that passes on the envelope sender and then defers the message.
type senderRecorder struct {
	smtp.Session
	senders chan string
}

func (r senderRecorder) Reset()        {}
func (r senderRecorder) Logout() error { return nil }

func (r senderRecorder) Mail(from string, _ *smtp.MailOptions) error {
	r.senders <- from
	return &smtp.SMTPError{Code: 450, Message: "Try again later"}
}

func TestReloadChangesDefaultSender(t *testing.T) {
	t.Parallel()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	recorder := senderRecorder{senders: make(chan string, 1)}
	server := smtp.NewServer(smtp.BackendFunc(func(*smtp.Conn) (smtp.Session, error) { return recorder, nil }))
	go server.Serve(listener)
	defer server.Close()

	agent := agenttest.New(t, agenttest.Config(func(c *config.Config) {
		c.Notify.SMTP = listener.Addr().String()
		c.Notify.Mail = []string{"me@provider.example"}
		c.OwnDomains = []string{"old.example"}
	}))

	agent.Ops.Reload(&config.Config{OwnDomains: []string{"new.example"}})
	test, err := agent.Alerts.SendTest(t.Context())
	if err != nil || len(recorder.senders) == 0 {
		t.Fatalf("SendTest = %+v, %v, want it to reach the mail server", test, err)
	}

	if got, want := <-recorder.senders, "postmaster@new.example"; got != want {
		t.Errorf("sender after the reload = %s, want %s", got, want)
	}
}
