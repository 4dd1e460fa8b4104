package commands

import (
	"context"

	"github.com/mxshield/mxshield/agent/control"
)

func (d *fakeAgent) TestNotify(context.Context) (control.NotifyTest, error) {
	answers := []control.NotifyAnswer{{Way: "mail", To: "postmaster@example.org", Says: "250 OK: queued"}, {Way: "webhook", To: "chat.example.org", Says: "200 OK", Shows: "check that the message appears in the chat"}}
	if len(d.nameAllows) > 0 {
		answers[1].Says, answers[1].Shows, answers[1].Error = "", "", "the server returned 404 Not Found"
	}
	return control.NotifyTest{Answers: answers}, nil
}
