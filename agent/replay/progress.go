package replay

import (
	"time"

	"github.com/schollz/progressbar/v3"
	"golang.org/x/term"
)

// progressBar shows how much has been read. It does nothing unless standard error is a terminal.
type progressBar struct{ bar *progressbar.ProgressBar }

func (r *replay) newProgressBar() *progressBar {
	isTerminal := r.terminal != nil && term.IsTerminal(int(r.terminal.Fd()))
	if !isTerminal || r.opts.printEvents {
		return &progressBar{}
	}

	return &progressBar{progressbar.NewOptions64(0,
		progressbar.OptionSetWriter(r.terminal),
		progressbar.OptionShowBytes(true),
		progressbar.OptionFullWidth(),
		progressbar.OptionThrottle(100*time.Millisecond),
		progressbar.OptionClearOnFinish(),
		progressbar.OptionSetDescription("replay"),
	)}
}

func (p *progressBar) setTotal(size int64) {
	if p.bar != nil && size > 0 {
		p.bar.ChangeMax64(size)
	}
}

// advance adds n bytes. If a log grows while it is read, the bar stops just short of 100%.
func (p *progressBar) advance(n int) {
	if p.bar == nil {
		return
	}
	remaining := p.bar.GetMax64() - 1 - p.bar.State().CurrentNum
	if remaining > 0 {
		_ = p.bar.Add64(min(int64(n), remaining))
	}
}

func (p *progressBar) finish() {
	if p.bar != nil {
		_ = p.bar.Finish()
	}
}
