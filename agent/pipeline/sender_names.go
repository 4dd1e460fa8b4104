package pipeline

// SenderNames returns the user names that the parser remembers as senders of outgoing messages.
func (p *Pipeline) SenderNames() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.parser.SenderNames()
}
