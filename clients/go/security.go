package kvstore

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
)

const (
	// The files of a security directory.
	caFile, certificateFile, keyFile, tokenFile = "ca.crt", "tls.crt", "tls.key", "token"
	securityFileMax                             = 1 << 20
	// If this file exists, the certificate also accompanies a token.
	presentFile = "present-certificate"
	// How long a token is cached before its file is read again.
	tokenKept = time.Second
	// How often calls check for a renewed certificate.
	certificateKept = 500 * time.Millisecond
)

// comment matches a `#` at the start of a line or after whitespace, and the rest of that line.
var comment = regexp.MustCompile(`(?m)(^|\s)#.*`)

// security is a client's security directory. Error messages never include the contents of a key or token.
//
// The certificates are reloaded for each connection and twice a second, and the token once a second. If a new file is
// invalid, the last valid one stays in use, because the files may be in the middle of being replaced.
type security struct {
	directory string

	mutex        sync.Mutex // guards what follows
	token        string
	readAt       time.Time
	tokenChanges uint64

	config       *tls.Config
	configReadAt time.Time
	leaf         *x509.Certificate // the certificate that config presents, or nil
	renewals     uint64            // how often leaf has changed
}

// securityOf loads the directory from config, or else from the environment. It returns nil if neither sets
// one.
func securityOf(config Config) (*security, error) {
	directory := config.Security
	if directory == "" {
		directory = os.Getenv("KVSTORE_SECURITY_DIR")
	}
	if directory == "" {
		return nil, nil
	}
	if found, err := os.Stat(directory); err != nil || !found.IsDir() {
		return nil, invalid(reasonInvalidSecurity, "%s is not a directory; create it with kvstore cert create", directory)
	}
	s := &security{directory: directory, readAt: time.Now()}
	var err error
	if s.token, err = s.readToken(); err != nil {
		return nil, err
	}
	if s.config, s.leaf, err = s.readConfig(); err != nil {
		return nil, err
	}
	return s, nil
}

// currentToken returns the token, or "" if there is none.
func (s *security) currentToken() string {
	if s == nil {
		return ""
	}
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.refreshToken()
	return s.token
}

// refreshToken reads the token again if it is due. The caller must hold the mutex.
func (s *security) refreshToken() {
	if time.Since(s.readAt) < tokenKept {
		return
	}
	s.readAt = time.Now()
	if token, err := s.readToken(); err == nil && token != "" && token != s.token {
		s.token = token
		s.tokenChanges++
	}
}

// credentialVersion returns how often the token or the certificate has changed.
func (s *security) credentialVersion() uint64 {
	if s == nil {
		return 0
	}
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.refreshToken()
	s.refreshConfig()
	return s.tokenChanges + s.renewals
}

// currentConfig returns the TLS configuration for a new connection.
func (s *security) currentConfig() *tls.Config {
	if s == nil {
		return &tls.Config{MinVersion: tls.VersionTLS12}
	}
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.reloadConfig()
	return s.config
}

// renewalCount returns how often the client's certificate has changed.
func (s *security) renewalCount() uint64 {
	if s == nil {
		return 0
	}
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.refreshConfig()
	return s.renewals
}

// refreshConfig reads the certificates again if they are due. The caller must hold the mutex.
func (s *security) refreshConfig() {
	if time.Since(s.configReadAt) >= certificateKept {
		s.reloadConfig()
	}
}

// reloadConfig adopts the current files if they are valid. The caller must hold the mutex.
func (s *security) reloadConfig() {
	now := time.Now()
	s.configReadAt = now
	config, leaf, err := s.readConfig()
	if err != nil {
		return
	}

	// Files can be missing while they are replaced, which must not select the system's CAs or the anonymous user.
	if s.config.RootCAs != nil && config.RootCAs == nil || s.leaf != nil && leaf == nil && s.token == "" {
		return
	}
	// A valid certificate stays until its successor is valid.
	if s.leaf != nil && leaf != nil && now.Before(leaf.NotBefore) && now.Before(s.leaf.NotAfter) {
		return
	}

	if !leaf.Equal(s.leaf) {
		s.renewals++
	}
	s.config, s.leaf = config, leaf
}

// expiryError returns an error if the certificate in use has expired.
func (s *security) expiryError() *Error {
	if s == nil {
		return nil
	}
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if s.leaf == nil || !time.Now().After(s.leaf.NotAfter) {
		return nil
	}
	return s.unfit(certificateFile, "expired at "+s.leaf.NotAfter.Format(time.RFC3339)+
		"; replace it and tls.key with a valid pair, for example from kvstore cert create --renew")
}

// readConfig reads the CAs and the client certificate. A token replaces the certificate, unless presentFile exists.
// There is no session cache, because a resumed TLS session would keep an old certificate's identity.
func (s *security) readConfig() (*tls.Config, *x509.Certificate, error) {
	config := &tls.Config{MinVersion: tls.VersionTLS12}
	authorities, err := s.read(caFile)
	if err != nil {
		return nil, nil, err
	}
	if authorities != nil {
		config.RootCAs = x509.NewCertPool()
		if !config.RootCAs.AppendCertsFromPEM(authorities) {
			return nil, nil, s.unfit(caFile, "contains no PEM certificate")
		}
	}
	present, err := s.read(presentFile)
	if err != nil {
		return nil, nil, err
	}
	if s.token != "" && present == nil {
		return config, nil, nil
	}
	certificate, err := s.readCertificate()
	if certificate == nil && err == nil && present != nil {
		err = s.unfit(certificateFile, "is missing, but present-certificate exists")
	}
	if certificate == nil || err != nil {
		return config, nil, err
	}
	config.GetClientCertificate = func(asked *tls.CertificateRequestInfo) (*tls.Certificate, error) {
		if err := asked.SupportsCertificate(certificate); err != nil {
			// Not an *Error, because grpc would use its code as the connection's status.
			why := "was not issued by a CA that this node trusts; use a certificate of this cluster"
			return nil, errors.New(s.unfit(certificateFile, why).Message)
		}
		return certificate, nil
	}
	return config, certificate.Leaf, nil
}

// readCertificate returns the client certificate and its key, or nil if there is none.
func (s *security) readCertificate() (*tls.Certificate, error) {
	chain, err := s.read(certificateFile)
	if err != nil {
		return nil, err
	}
	key, err := s.read(keyFile)
	switch {
	case err != nil || chain == nil && key == nil:
		return nil, err
	case key == nil:
		return nil, s.unfit(keyFile, "is missing, but tls.crt exists")
	case chain == nil:
		return nil, s.unfit(certificateFile, "is missing, but tls.key exists")
	}
	pair, err := tls.X509KeyPair(chain, key)
	if err != nil {
		return nil, s.unfit(keyFile, "does not match tls.crt: "+strings.TrimPrefix(err.Error(), "tls: "))
	}
	if pair.Leaf, err = x509.ParseCertificate(pair.Certificate[0]); err != nil {
		return nil, s.unfit(certificateFile, "contains a malformed certificate")
	}
	if end := pair.Leaf.NotAfter; time.Now().After(end) {
		why := "expired on " + end.Format(time.DateOnly)
		return nil, s.unfit(certificateFile, why+"; renew it with kvstore cert create --renew")
	}
	return &pair, nil
}

func (s *security) readToken() (string, error) {
	content, err := s.read(tokenFile)
	if err != nil {
		return "", err
	}

	token := string(bytes.TrimSpace(comment.ReplaceAll(content, nil)))
	if token == "" && comment.Match(content) {
		return "", s.unfit(tokenFile, "has only comments; a secret must not start with #")
	}
	if strings.ContainsFunc(token, func(r rune) bool { return r < '!' || r > '~' }) {
		return "", s.unfit(tokenFile, "must contain exactly one token")
	}
	return token, nil
}

// read returns a file's contents without byte order marks, or nil if the directory has no such entry.
func (s *security) read(name string) ([]byte, error) {
	path := filepath.Join(s.directory, name)
	file, err := os.Open(path)
	if errors.Is(err, os.ErrNotExist) {
		if _, err := os.Readlink(path); err == nil {
			return nil, s.unfit(name, "is a link whose target is missing")
		}
		return nil, nil
	}

	var content []byte
	if err == nil {
		defer file.Close()
		content, err = io.ReadAll(io.LimitReader(file, securityFileMax+1))
	}
	if err != nil {
		if why, ok := errors.AsType[*os.PathError](err); ok {
			err = why.Err
		}
		return nil, s.unfit(name, "cannot be read: "+err.Error())
	}
	if len(content) > securityFileMax {
		return nil, s.unfit(name, fmt.Sprintf("has more than %d bytes", securityFileMax))
	}

	if bytes.HasPrefix(content, []byte("\xff\xfe")) || bytes.HasPrefix(content, []byte("\xfe\xff")) {
		return nil, s.unfit(name, "is encoded in UTF-16; save it as UTF-8")
	}
	// The conversion of a string is never nil, so an empty file still counts as present.
	return []byte(strings.ReplaceAll(string(content), "\ufeff", "")), nil
}

func (s *security) unfit(name, why string) *Error {
	return invalid(reasonInvalidSecurity, "%s %s", filepath.Join(s.directory, name), why)
}

// isPrivate reports whether traffic to an endpoint is safe from eavesdropping: it uses TLS or loopback.
func isPrivate(endpoint string) bool {
	if strings.HasPrefix(endpoint, secureScheme) {
		return true
	}
	host, _, err := net.SplitHostPort(strings.TrimSuffix(strings.TrimPrefix(endpoint, plainScheme), "/"))
	return err == nil && (strings.EqualFold(host, "localhost") || net.ParseIP(host).IsLoopback())
}

// login sends the token with every call of a connection.
type login struct {
	security *security
	private  bool
}

// GetRequestMetadata returns the authorization header. A header set by the caller takes precedence.
func (l login) GetRequestMetadata(ctx context.Context, _ ...string) (map[string]string, error) {
	token := l.security.currentToken()
	given, _ := metadata.FromOutgoingContext(ctx)
	if token == "" || !l.private || len(given.Get("authorization")) > 0 {
		return nil, nil
	}
	return map[string]string{"authorization": "Bearer " + token}, nil
}

// RequireTransportSecurity is false to allow loopback connections. `private` keeps the token off all other
// unencrypted connections.
func (l login) RequireTransportSecurity() bool { return false }

// handshaker performs each TLS handshake with the current files in the security directory.
type handshaker struct {
	credentials.TransportCredentials
	security *security
}

func newHandshaker(security *security) credentials.TransportCredentials {
	return handshaker{credentials.NewTLS(security.currentConfig()), security}
}

func (h handshaker) Clone() credentials.TransportCredentials {
	return handshaker{h.TransportCredentials.Clone(), h.security}
}

func (h handshaker) ClientHandshake(
	ctx context.Context, host string, raw net.Conn,
) (net.Conn, credentials.AuthInfo, error) {
	current := credentials.NewTLS(h.security.currentConfig())
	connection, info, err := current.ClientHandshake(ctx, host, raw)
	if err != nil {
		return nil, nil, fmt.Errorf("%s: %w%s", host, err, adviceFor(err))
	}
	return connection, info, nil
}

// adviceFor returns advice for a failed TLS handshake.
func adviceFor(err error) string {
	var unknown x509.UnknownAuthorityError
	var host x509.HostnameError
	var ended x509.CertificateInvalidError
	var plain tls.RecordHeaderError
	switch {
	case errors.As(err, &unknown):
		return "; use the ca.crt of this cluster"
	case errors.As(err, &host):
		return "; use an endpoint that the certificate names"
	case errors.As(err, &ended) && ended.Reason == x509.Expired:
		return "; the node's operator must renew it (kvstore cert create --renew)"
	case errors.As(err, &plain):
		return "; the node does not use TLS on this port; use http://"
	}
	return ""
}
