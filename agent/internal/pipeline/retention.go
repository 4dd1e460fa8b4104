package pipeline

import "time"

// ExpireScores deletes the scores and the hashes of names that have reached their maximum age.
func (p *Pipeline) ExpireScores(now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.scorer.Expire(now)
}

// ForgetLogins removes login names from the parser and its saved state, and their hashes from the scores. It passes
// the sample log lines through redact. It also deletes expired data, because the state file is rewritten next.
func (p *Pipeline) ForgetLogins(names []string, redact func(line string) string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.parser.ForgetSenders(names...)
	p.opts.State.Put(parserKey, p.parser.MarshalState())
	p.sampleLines.Edit(redact)
	p.scorer.Expire(time.Now())
	for _, name := range names {
		for _, hash := range p.parser.NameHashes(name) {
			p.scorer.ForgetName(hash)
		}
	}
}
