package oldlogs

import (
	"bufio"
	"compress/bzip2"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strings"

	"github.com/klauspost/compress/zstd"
	"github.com/mikelolasagasti/xz"
	"github.com/pierrec/lz4/v4"
	"github.com/ulikunitz/xz/lzma"
)

// ErrTruncated replaces a decoder's io.ErrUnexpectedEOF, which callers of io.ReadFull would take for the log's end.
var ErrTruncated = errors.New("unexpected EOF in compressed data")

// maxWindowSize limits the memory in bytes that a file can make a decoder allocate for its window. It suffices for
// xz -9 and zstd --ultra -22.
const maxWindowSize = 128 << 20

// A compression is a file format in which logrotate may store old logs. A supported format has a decoder. The others
// are listed only so that the error can name a command that converts the file.
type compression struct {
	name       string
	ext        string
	magic      string // first bytes of a file; empty if they vary
	newDecoder func(io.Reader) (io.Reader, error)
	command    string // command with which the user can decompress an unsupported format
}

// compressions lists the known formats. The decoders are linked in, because the container image has no other programs.
var compressions = []compression{
	{name: "gzip", ext: ".gz", magic: "\x1f\x8b", newDecoder: newGzipDecoder},
	{name: "bzip2", ext: ".bz2", magic: "BZh", newDecoder: newBzip2Decoder},
	{name: "xz", ext: ".xz", magic: "\xfd7zXZ\x00", newDecoder: newXZDecoder},
	{name: "lzma", ext: ".lzma", magic: "\x5d\x00\x00", newDecoder: newLZMADecoder},
	{name: "zstd", ext: ".zst", magic: "\x28\xb5\x2f\xfd", newDecoder: newZstdDecoder},
	{name: "lz4", ext: ".lz4", magic: "\x04\x22\x4d\x18", newDecoder: newLZ4Decoder},
	{name: "zip", ext: ".zip", magic: "PK\x03\x04", command: "unzip -p"},
	{name: "compress", ext: ".Z", magic: "\x1f\x9d", command: "gzip -dc"},
	{name: "lzip", ext: ".lz", magic: "LZIP", command: "lzip -dc"},
	{name: "brotli", ext: ".br", command: "brotli -dc"},
}

// maxMagicLength is the length of the longest magic number in compressions.
const maxMagicLength = 6

func newGzipDecoder(r io.Reader) (io.Reader, error)  { return gzip.NewReader(r) }
func newBzip2Decoder(r io.Reader) (io.Reader, error) { return bzip2.NewReader(r), nil }
func newLZ4Decoder(r io.Reader) (io.Reader, error)   { return lz4.NewReader(r), nil }

// newXZDecoder uses a port of XZ Embedded. The xz reader of the module that provides lzma allocates several times for
// each line, and reports no error for a file that is truncated at a block header.
func newXZDecoder(r io.Reader) (io.Reader, error) {
	return xz.NewReader(r, maxWindowSize)
}

func newLZMADecoder(r io.Reader) (io.Reader, error) {
	return lzma.ReaderConfig{DictCap: maxWindowSize}.NewReader(r)
}

// newZstdDecoder returns a decoder that starts no goroutine, and therefore need not be closed.
func newZstdDecoder(r io.Reader) (io.Reader, error) {
	return zstd.NewReader(r, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(maxWindowSize))
}

// detectCompression returns the format of a file that begins with head, or nil if the file is not compressed. The magic
// number takes precedence over the name, because logrotate's compresscmd and compressext are separate settings.
func detectCompression(name string, head []byte) *compression {
	var byName *compression
	ext := filepath.Ext(name)
	for i, c := range compressions {
		if c.magic != "" && strings.HasPrefix(string(head), c.magic) {
			return &compressions[i]
		}
		if c.ext == ext {
			byName = &compressions[i]
		}
	}
	return byName
}

// IsCompressed reports whether name has the extension of a compression format, supported or not.
func IsCompressed(name string) bool { return detectCompression(name, nil) != nil }

// HasCompressedData reports whether a file that begins with head is compressed, whatever its name.
func HasCompressedData(head []byte) bool {
	return detectCompression("", head[:min(len(head), maxMagicLength)]) != nil
}

// CheckExtension returns an error if name has the extension of an unsupported compression format.
func CheckExtension(name string) error {
	c := detectCompression(name, nil)
	if c == nil || c.newDecoder != nil {
		return nil
	}
	return fmt.Errorf("cannot read %s: %w", name, c.unsupportedError(name))
}

func (c *compression) unsupportedError(name string) error {
	return &FormatError{text: c.name + " compression is not supported", Command: c.command + " " + name}
}

// A FormatError is about a file that another program must convert first.
type FormatError struct {
	text    string
	Command string // shell command that prints the converted file
}

func (e *FormatError) Error() string { return e.text }

// HintText returns the hint; see package hint.
func (e *FormatError) HintText() string { return e.Command + " | mxshield-agent replay -" }

// Decompress returns a reader for the text in r, which is the content of the named file and need not be compressed.
// The reader fails once ctx is done, and never returns io.ErrUnexpectedEOF.
func Decompress(ctx context.Context, r io.Reader, name string) (io.Reader, error) {
	in := bufio.NewReaderSize(r, headSize)
	magic, err := in.Peek(maxMagicLength)
	if err != nil && err != io.EOF {
		return nil, err
	}

	c := detectCompression(name, magic)
	if c == nil || len(magic) == 0 { // an empty file needs no decoder, whatever its name
		return &textReader{r: in, canceled: ctx.Err}, nil
	}
	if c.newDecoder == nil {
		return nil, c.unsupportedError(name)
	}

	decoder, err := c.newDecoder(in)
	if errors.Is(err, io.EOF) || isTruncation(err) {
		return nil, ErrTruncated
	}
	if err != nil {
		return nil, err
	}
	return &textReader{r: decoder, canceled: ctx.Err}, nil
}

// isTruncation reports whether a decoder's error means that the compressed data ends too early.
func isTruncation(err error) bool {
	return errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, xz.ErrBuf)
}

// textReader is the reader that Decompress returns. It repeats its first error, which not all decoders do.
type textReader struct {
	r        io.Reader
	canceled func() error // the Err method of the context
	err      error        // the first error
}

func (t *textReader) Read(b []byte) (n int, err error) {
	if t.err == nil {
		t.err = t.canceled()
	}
	if t.err != nil {
		return 0, t.err
	}

	n, t.err = t.r.Read(b)
	if isTruncation(t.err) {
		t.err = ErrTruncated
	}
	return n, t.err
}
