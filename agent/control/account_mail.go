package control

// AccountMail describes an account's sending volume and any signs that it is compromised.
type AccountMail struct {
	Hour   int `json:"hour"`   // number of recipients in the current hour
	Usual  int `json:"usual"`  // highest hourly number of recipients on earlier days
	Points int `json:"points"` // compromise score: the total for the suspicious behaviors
	// Limit is the compromise score at which an alert is raised. It is higher for logins from the account's usual
	// networks, and lower for mail sent by local programs.
	Limit int        `json:"limit"`
	Signs []MailSign `json:"signs,omitempty"` // suspicious behaviors observed; empty if there are none
}

// MailSign is a behaviour that is more common in compromised accounts than in legitimate use.
type MailSign struct {
	Sign   string `json:"sign"`   // description of the suspicious behavior
	Points int    `json:"points"` // contribution to the account's compromise score
}
