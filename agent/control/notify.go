package control

import (
	"time"
)

// NotifyChannel is the delivery status of one notification channel.
type NotifyChannel struct {
	// Way is the channel type: mail, webhook, command, own_hook, account_hook or unlock_hook.
	Way     string    `json:"way"`
	To      string    `json:"to"`                // destination: an email address, a path, or the host of a URL
	Sent    uint64    `json:"sent"`              // notifications sent since the agent started
	Failed  uint64    `json:"failed"`            // notifications abandoned after failures
	Waiting int       `json:"waiting"`           // notifications queued for a retry
	Problem string    `json:"problem,omitempty"` // why delivery is failing; empty if it works
	Since   time.Time `json:"since,omitzero"`    // when the problem started
	Next    time.Time `json:"next,omitzero"`     // time of the next retry
}

// NotifyTest is the response to POST /v1/notify/test.
type NotifyTest struct {
	Answers []NotifyAnswer `json:"answers"` // one result per notification channel
}

// NotifyAnswer is the result of sending a test notification on one channel.
type NotifyAnswer struct {
	Way   string `json:"way"`             // channel type, such as mail or webhook
	To    string `json:"to"`              // destination of the notification
	Says  string `json:"says,omitempty"`  // response of the receiving server or program
	Shows string `json:"shows,omitempty"` // description of what the recipient should see
	Error string `json:"error,omitempty"` // set if the notification was not accepted
}

func handleTestNotify(agent Agent, r *request) (any, error) {
	return agent.TestNotify(r.Context())
}
