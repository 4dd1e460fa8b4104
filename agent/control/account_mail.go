package control

// AccountMail describes an account's sending volume and any signs that it is compromised.
type AccountMail struct {
	Hour   int        `json:"hour"`            // number of recipients in the current hour
	Usual  int        `json:"usual"`           // highest hourly number of recipients on earlier days
	Points int        `json:"points"`          // compromise score; see Signs
	Limit  int        `json:"limit"`           // alert threshold; higher in known networks and lower for programs
	Signs  []MailSign `json:"signs,omitempty"` // empty if the account behaves normally
}

// MailSign is a behaviour that is more common in compromised accounts than in legitimate use.
type MailSign struct {
	Sign   string `json:"sign"`
	Points int    `json:"points"`
}
