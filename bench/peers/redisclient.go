//go:build long

package peers

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"

	"github.com/quern-io/quern/handles"
)

// releaseScript deletes a lock only if the lock still has the caller's token.
const releaseScript = `if redis.call("get", KEYS[1]) == ARGV[1] then return redis.call("del", KEYS[1]) end return 0`

// RedisClient implements Locks with the usual Redis pattern: SET NX PX with a unique token, and a
// script that compares and deletes. Each caller has its own connection.
type RedisClient struct {
	callers []*redisCaller
	script  string // the digest of releaseScript
}

type redisCaller struct {
	conn   net.Conn
	in     *bufio.Reader
	out    []byte
	prefix string
	taken  int // counts the calls to Take, to make each token unique
}

// Connect opens a connection for each caller. The result must be closed.
func (r *Redis) Connect(ctx context.Context, callers int) (*RedisClient, error) {
	l := &RedisClient{}
	var d net.Dialer
	for i := range callers {
		conn, err := d.DialContext(ctx, "tcp", net.JoinHostPort("127.0.0.1", r.port))
		if err != nil {
			l.Close()
			return nil, fmt.Errorf("peers: redis: %w", err)
		}
		l.callers = append(l.callers, &redisCaller{conn: conn, in: bufio.NewReader(conn), prefix: strconv.Itoa(i) + ":"})
	}
	var err error
	if l.script, err = l.callers[0].do("SCRIPT", "LOAD", releaseScript); err != nil {
		l.Close()
		return nil, err
	}
	return l, nil
}

// Take implements Locks.
func (l *RedisClient) Take(_ context.Context, caller int, key string) (bool, error) {
	c := l.callers[caller]
	c.taken++
	answer, err := c.do("SET", key, c.token(), "NX", "PX", strconv.FormatInt(handles.DefaultLockTTL.Milliseconds(), 10))
	return answer == "OK", err
}

// Give implements Locks.
func (l *RedisClient) Give(_ context.Context, caller int, key string) (bool, error) {
	c := l.callers[caller]
	answer, err := c.do("EVALSHA", l.script, "1", key, c.token())
	return answer == "1", err
}

// Incr sends INCR for n keys at once, and waits for all replies.
func (l *RedisClient) Incr(caller, n int, nextKey func() string) error {
	c := l.callers[caller]
	for range n {
		c.queue("INCR", nextKey())
	}
	_, err := c.exchange(n)
	return err
}

// Close closes the connections.
func (l *RedisClient) Close() {
	for _, c := range l.callers {
		_ = c.conn.Close() // no calls are in flight
	}
}

func (c *redisCaller) token() string { return c.prefix + strconv.Itoa(c.taken) }

// do sends a command and returns its reply as text. A nil reply is returned as "".
func (c *redisCaller) do(args ...string) (string, error) {
	c.queue(args...)
	return c.exchange(1)
}

func (c *redisCaller) queue(args ...string) {
	c.out = append(strconv.AppendInt(append(c.out, '*'), int64(len(args)), 10), "\r\n"...)
	for _, arg := range args {
		c.out = append(strconv.AppendInt(append(c.out, '$'), int64(len(arg)), 10), "\r\n"...)
		c.out = append(append(c.out, arg...), "\r\n"...)
	}
}

// exchange sends the n queued commands, and returns the last reply.
func (c *redisCaller) exchange(n int) (answer string, err error) {
	_, err = c.conn.Write(c.out)
	c.out = c.out[:0]
	for i := 0; i < n && err == nil; i++ {
		answer, err = readRedis(c.in)
	}
	if err != nil {
		return "", fmt.Errorf("peers: redis: %w", err)
	}
	return answer, nil
}

// readRedis reads one reply. For an array, readRedis returns the length, and the caller must then
// read the elements.
func readRedis(r *bufio.Reader) (string, error) {
	line, err := r.ReadString('\n')
	if err != nil {
		return "", err
	}
	line = strings.TrimSuffix(line, "\r\n")
	if line == "" {
		return "", errors.New("an empty answer")
	}
	switch line[0] {
	case '+', ':', '*':
		return line[1:], nil
	case '-':
		return "", errors.New(line[1:])
	case '$':
		n, err := strconv.Atoi(line[1:])
		if err != nil || n < 0 {
			return "", err
		}
		text := make([]byte, n+len("\r\n"))
		if _, err := io.ReadFull(r, text); err != nil {
			return "", err
		}
		return string(text[:n]), nil
	default:
		return "", fmt.Errorf("unexpected answer %q", line)
	}
}
