package kvstore

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
)

const testToken = "kvt_marked-secret"

// pair is a self-signed certificate and its key, in PEM.
type pair struct{ certificate, key string }

// makePair creates a certificate for 127.0.0.1.
func makePair(t *testing.T, end time.Time) pair {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: key.X.String()}, NotBefore: end.AddDate(-1, 0, 0), NotAfter: end,
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, IsCA: true, BasicConstraintsValid: true,
	}
	certificate, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	secret, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	text := func(kind string, der []byte) string {
		return string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}))
	}
	return pair{text("CERTIFICATE", certificate), text("PRIVATE KEY", secret)}
}

func validPair(t *testing.T) pair { return makePair(t, time.Now().AddDate(0, 1, 0)) }

// fill writes files to a directory.
func fill(t *testing.T, directory string, files map[string]string) string {
	t.Helper()
	for name, content := range files {
		if err := os.WriteFile(filepath.Join(directory, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return directory
}

// callers records the header of each unary call to a fake.
type callers struct {
	mutex sync.Mutex
	seen  []string
}

func (c *callers) option() grpc.ServerOption {
	return grpc.UnaryInterceptor(func(ctx context.Context, request any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
		head, _ := metadata.FromIncomingContext(ctx)
		c.mutex.Lock()
		c.seen = append(c.seen, strings.Join(head.Get("authorization"), " and "))
		c.mutex.Unlock()
		return handle(ctx, request)
	})
}

func (c *callers) all() []string {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	return slices.Clone(c.seen)
}

// serverTLS configures a fake's certificate. With asks, clients must present the same certificate.
func serverTLS(t *testing.T, shown pair, asks bool) grpc.ServerOption {
	t.Helper()
	certificate, err := tls.X509KeyPair([]byte(shown.certificate), []byte(shown.key))
	if err != nil {
		t.Fatal(err)
	}
	config := &tls.Config{Certificates: []tls.Certificate{certificate}, MinVersion: tls.VersionTLS13}
	if asks {
		config.ClientAuth, config.ClientCAs = tls.RequireAndVerifyClientCert, x509.NewCertPool()
		config.ClientCAs.AppendCertsFromPEM([]byte(shown.certificate))
	}
	return grpc.Creds(credentials.NewTLS(config))
}

func secured(t *testing.T, shown pair, asks bool) (*fake, *callers) {
	t.Helper()
	seen := &callers{}
	server := answering("well")
	server.options = []grpc.ServerOption{serverTLS(t, shown, asks), seen.option()}
	return server.start(t), seen
}

func getOnce(t *testing.T, config Config) error {
	t.Helper()
	client, _ := connect(t, config)
	_, err := client.Get(context.Background(), "a")
	return err
}

func TestTokenGoesWithEverythingToLeadersToo(t *testing.T) {
	shown, seen := validPair(t), &callers{}
	c := &cluster{}
	c.first, c.second = c.make(), c.make()
	for _, each := range []*node{c.first, c.second} {
		each.options = []grpc.ServerOption{serverTLS(t, shown, false), seen.option()}
		each.fake.start(t)
	}
	c.ring.Store(ringOf(1, c.first.address, c.second.address))
	directory := fill(t, t.TempDir(), map[string]string{"ca.crt": shown.certificate, "token": testToken + "\n"})
	client, _ := connect(t, Config{Endpoints: []string{"https://" + c.first.address}, Security: directory})
	client.router.pause, client.router.pauseFirst = 0, 0
	untilAt(t, client, c.second, keyOf(1))
	if others := slices.DeleteFunc(seen.all(), func(one string) bool { return one == "Bearer "+testToken }); len(others) > 0 {
		t.Errorf("some calls came with %q", others)
	}
	if text := fmt.Sprintf("%v %+v %#v", client, client, client.security.unfit("a", "b")); strings.Contains(text, testToken) {
		t.Error("the token is in the text of a client")
	}
}

func TestCertificateIsShownWithoutAToken(t *testing.T) {
	shown := validPair(t)
	server, seen := secured(t, shown, true)
	directory := fill(t, t.TempDir(), map[string]string{"ca.crt": shown.certificate, "tls.crt": shown.certificate, "tls.key": shown.key})
	t.Setenv("KVSTORE_SECURITY_DIR", directory)
	// The address has no scheme, so the security directory selects TLS.
	config := Config{Endpoints: []string{server.address}, WithoutRouting: true}
	if err := getOnce(t, config); err != nil || !slices.Equal(seen.all(), []string{""}) {
		t.Errorf("%v, headers %q", err, seen.all())
	}
	// A new connection uses the new files.
	client, _ := connect(t, config)
	foreign := validPair(t)
	fill(t, directory, map[string]string{"tls.crt": foreign.certificate, "tls.key": foreign.key})
	_, err := client.Get(context.Background(), "a")
	if mustBe(t, err, ErrUnavailable); !strings.Contains(err.Error(), "tls.crt was not issued by a CA that this node trusts") {
		t.Error(err)
	}
}

func TestNewTokenIsUsedWithoutARestart(t *testing.T) {
	seen := &callers{}
	server := answering("well")
	server.options = []grpc.ServerOption{seen.option()}
	server.start(t)
	directory := fill(t, t.TempDir(), map[string]string{"token": testToken})
	client, _ := connect(t, Config{Endpoints: []string{"http://" + server.address}, Security: directory, WithoutRouting: true})
	call := func(ctx context.Context) {
		client.security.mutex.Lock()
		client.security.readAt = time.Time{}
		client.security.mutex.Unlock()
		if _, err := client.Get(ctx, "a"); err != nil {
			t.Fatal(err)
		}
	}
	for _, written := range []string{"", "two words", "kvt_new"} {
		call(context.Background())
		fill(t, directory, map[string]string{"token": written})
	}
	call(context.Background())
	call(metadata.AppendToOutgoingContext(context.Background(), "authorization", "Basic own"))
	old := "Bearer " + testToken
	if want := []string{old, old, old, "Bearer kvt_new", "Basic own"}; !slices.Equal(seen.all(), want) {
		t.Errorf("got %q", seen.all())
	}
}

func TestSecuredClientSendsNothingWhereOthersCanReadIt(t *testing.T) {
	directory := fill(t, t.TempDir(), map[string]string{"token": testToken})
	withoutToken := fill(t, t.TempDir(), map[string]string{"ca.crt": validPair(t).certificate})
	for _, security := range []string{directory, withoutToken} {
		_, err := New(Config{Endpoints: []string{"http://kv.invalid:1"}, Security: security})
		mustBe(t, err, ErrInvalidArgument)
		if text := err.Error(); !strings.Contains(text, "use https://kv.invalid:1") || strings.Contains(text, testToken) {
			t.Error(err)
		}
	}
	// If the ring lists such a leader, the client does not connect to it.
	client, _ := connect(t, Config{Endpoints: []string{"http://" + unusedAddress(t)}, Security: withoutToken})
	if found := client.router.learned(ringOf(1, "kv.invalid:1")); len(found) != 0 {
		t.Error("a leader would be asked without TLS")
	}
	client, _ = connect(t, Config{Security: directory})
	given, _ := login{client.security, false}.GetRequestMetadata(context.Background())
	if len(given) != 0 {
		t.Error("the token goes over a connection that others can read")
	}
	for address, want := range map[string]bool{
		"127.0.0.1:1": true, "http://[::1]:1/": true, "localhost:1": true, "10.0.0.1:1": false, "a.localhost:1": false, "https://10.0.0.1:1": true,
	} {
		if isPrivate(address) != want {
			t.Errorf("%s: private is not %t", address, want)
		}
	}
}

func TestForeignNodeIsRefusedWithWhatToDo(t *testing.T) {
	plain := answering("well").start(t)
	mine, ended := validPair(t), makePair(t, time.Now().AddDate(0, -1, 0))
	directory := fill(t, t.TempDir(), map[string]string{"ca.crt": mine.certificate + ended.certificate})
	foreign, _ := secured(t, validPair(t), false)
	old, _ := secured(t, ended, false)
	for server, advice := range map[*fake]string{
		plain: "does not use TLS on this port", foreign: "use the ca.crt of this cluster", old: "cert create --renew",
	} {
		err := getOnce(t, Config{Endpoints: []string{"https://" + server.address}, Security: directory})
		if mustBe(t, err, ErrUnavailable); !strings.Contains(err.Error(), advice) || !strings.Contains(err.Error(), server.address) {
			t.Errorf("%q and %s are not in: %v", advice, server.address, err)
		}
	}
}

func TestUnfitFileIsNamedWithoutItsContent(t *testing.T) {
	mine, other, ended := validPair(t), validPair(t), makePair(t, time.Date(2021, 1, 1, 0, 0, 0, 0, time.UTC))
	for want, files := range map[string]map[string]string{
		"ca.crt contains no PEM certificate":      {"ca.crt": "marked"},
		"tls.key is missing, but tls.crt exists":  {"tls.crt": mine.certificate},
		"tls.crt is missing, but tls.key exists":  {"tls.key": mine.key},
		"tls.key does not match tls.crt":          {"tls.crt": mine.certificate, "tls.key": other.key},
		"tls.key does not match tls.crt: failed":  {"tls.crt": mine.certificate, "tls.key": "marked"},
		"tls.crt expired on 2021-01-01":           {"tls.crt": ended.certificate, "tls.key": ended.key},
		"token must contain exactly one token":    {"token": "marked secret"},
		"token has more than 1048576 bytes":       {"token": strings.Repeat("marked", 1<<20)},
		"missing is not a directory; create it w": nil,
	} {
		directory := fill(t, t.TempDir(), files)
		named := filepath.Join(directory, want)
		if files == nil {
			directory = filepath.Join(directory, "missing")
		}
		_, err := New(Config{Security: directory})
		if mustBe(t, err, ErrInvalidArgument); !strings.Contains(err.Error(), named) || strings.Contains(err.Error(), "marked") {
			t.Errorf("%q is not in, or the content is in: %v", named, err)
		}
	}
	directory := t.TempDir()
	if err := os.Mkdir(filepath.Join(directory, "token"), 0o700); err != nil {
		t.Fatal(err)
	}
	if _, err := New(Config{Security: directory}); err == nil || !strings.Contains(err.Error(), "token cannot be read: is a directory") {
		t.Error(err)
	}
}

func TestTokenFilesMatchTheSharedExamples(t *testing.T) {
	text, err := os.ReadFile("../../tests/data/token_files.json")
	var examples []struct{ Name, File, Token, Error string }
	if err != nil || json.Unmarshal(text, &examples) != nil || len(examples) == 0 {
		t.Fatal("cannot read the examples:", err)
	}

	for _, example := range examples {
		var latin1 []byte
		for _, character := range example.File {
			latin1 = append(latin1, byte(character))
		}
		loaded, err := securityOf(Config{Security: fill(t, t.TempDir(), map[string]string{"token": string(latin1)})})

		if (err != nil) != (example.Error != "") || err != nil && !strings.Contains(err.Error(), example.Error) {
			t.Errorf("%s: got the error %v, want %q", example.Name, err, example.Error)
		}
		if token := loaded.currentToken(); token != example.Token {
			t.Errorf("%s: got the token %q, want %q", example.Name, token, example.Token)
		}
	}
}

func TestCertificatesSavedOnWindowsAreLoaded(t *testing.T) {
	mine := validPair(t)
	saved := func(text string) string { return "\ufeff" + strings.ReplaceAll(text, "\n", "\r\n") }
	files := map[string]string{"ca.crt": saved(mine.certificate), "tls.crt": saved(mine.certificate), "tls.key": saved(mine.key)}

	loaded, err := securityOf(Config{Security: fill(t, t.TempDir(), files)})
	if err != nil || loaded.leaf == nil {
		t.Fatal("no certificate was loaded:", err)
	}
}

func TestDanglingLinkIsNotAMissingFile(t *testing.T) {
	for _, name := range []string{caFile, certificateFile, keyFile, tokenFile, presentFile} {
		directory := t.TempDir()
		if err := os.Symlink("gone", filepath.Join(directory, name)); err != nil {
			t.Fatal(err)
		}

		_, err := securityOf(Config{Security: directory})
		if err == nil || !strings.Contains(err.Error(), name+" is a link whose target is missing") {
			t.Errorf("%s: got %v", name, err)
		}
	}
}
