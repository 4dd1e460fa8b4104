package tail

import (
	"compress/bzip2"
	"compress/gzip"
	"context"
	"fmt"
	"io"
	"os"

	"github.com/mxshield/mxshield/agent/internal/lib/privsep"
)

// decompressors maps file extensions to external commands for the formats that the standard library cannot decompress.
var decompressors = map[string][]string{".xz": {"xz", "-dc"}, ".lzma": {"xz", "-dc"}, ".zst": {"zstd", "-dcq"}, ".lz4": {"lz4", "-dc"}}

// decompress returns a reader for the contents of a compressed file. The caller must call done after reading.
func decompress(ctx context.Context, f *os.File, ext string) (text io.Reader, done func(), err error) {
	switch ext {
	case ".gz":
		z, err := gzip.NewReader(f)
		return z, func() {}, err
	case ".bz2":
		return bzip2.NewReader(f), func() {}, nil
	}
	args := decompressors[ext]
	if args == nil {
		return nil, nil, fmt.Errorf("unsupported compression format %s", ext)
	}
	ctx, stop := context.WithCancel(ctx)
	cmd := privsep.Command(ctx, args[0], args[1:]...)
	cmd.Stdin = f
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		stop()
		return nil, nil, err
	}
	return out, func() { stop(); _ = cmd.Wait() }, nil // the command may be killed early, so its error is ignored
}
