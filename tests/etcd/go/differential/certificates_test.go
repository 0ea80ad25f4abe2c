package differential

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/pem"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"
)

// required panics if a step of a test's setup fails.
func required[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// An authority is an RSA CA, like the one that kubeadm creates for etcd.
type authority struct {
	key         *rsa.PrivateKey
	certificate *x509.Certificate
}

func certificateTemplate(name string) *x509.Certificate {
	return &x509.Certificate{Subject: pkix.Name{CommonName: name}, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour)}
}

func newAuthority() authority {
	return newAuthorityFrom(certificateTemplate("etcd-ca"))
}

func newAuthorityFrom(template *x509.Certificate) authority {
	key := required(rsa.GenerateKey(rand.Reader, 2048))
	template.KeyUsage = x509.KeyUsageCertSign | x509.KeyUsageCRLSign
	template.IsCA = true
	template.BasicConstraintsValid = true
	return authority{key, required(x509.ParseCertificate(authority{key, template}.issue(template, key)))}
}

func (a authority) issue(template *x509.Certificate, key crypto.Signer) []byte {
	return required(x509.CreateCertificate(rand.Reader, template, a.certificate, key.Public(), a.key))
}

// issueVersion1 removes the version and the extensions from a certificate, and signs it again.
func (a authority) issueVersion1(template *x509.Certificate, key crypto.Signer) []byte {
	var certificate struct {
		Fields    []asn1.RawValue
		Algorithm asn1.RawValue
		Signature asn1.BitString
	}
	required(asn1.Unmarshal(a.issue(template, key), &certificate))

	certificate.Fields = certificate.Fields[1:7]
	digest := sha256.Sum256(required(asn1.Marshal(certificate.Fields)))
	certificate.Signature.Bytes = required(a.key.Sign(rand.Reader, digest[:], crypto.SHA256))
	return required(asn1.Marshal(certificate))
}

// nodeDirectory writes a security directory whose certificate has no name that is specific to kvstore.
func (a authority) nodeDirectory(t *testing.T) string {
	key := required(rsa.GenerateKey(rand.Reader, 2048))
	template := certificateTemplate("server")
	template.DNSNames = []string{"localhost"}
	template.IPAddresses = []net.IP{net.IPv4(127, 0, 0, 1)}

	directory := t.TempDir()
	for name, content := range map[string][]byte{
		"ca.crt":         pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: a.certificate.Raw}),
		"tls.crt":        pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: a.issue(template, key)}),
		"tls.key":        pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)}),
		"cluster-secret": []byte(rand.Text()),
	} {
		if err := os.WriteFile(filepath.Join(directory, name), content, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return directory
}

// withCertificate returns a session whose client presents a certificate, unless that is nil.
func (p *securedPair) withCertificate(version uint16, certificate []byte, key crypto.Signer, options ...grpc.DialOption) *session {
	config := &tls.Config{RootCAs: x509.NewCertPool(), MaxVersion: version}
	config.RootCAs.AddCert(p.ca.certificate)
	config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		if certificate == nil {
			return &tls.Certificate{}, nil
		}
		return &tls.Certificate{Certificate: [][]byte{certificate}, PrivateKey: key}, nil
	}

	options = append(options, grpc.WithTransportCredentials(credentials.NewTLS(config)))
	return &session{t: p.t, connections: [2]connection{p.dial(p.etcd.TLSAddress, options...), p.dial(p.nodes[0].TLSAddress, options...)}}
}

func TestSecurityCertificates(t *testing.T) {
	p := newSecuredPair(t, 1)
	p.enableAuth()
	p.addTenant("ada", "/a/")
	put := &pb.PutRequest{Key: []byte("/a/1")}
	newKey := func() crypto.Signer { return required(ecdsa.GenerateKey(elliptic.P256(), rand.Reader)) }
	key := newKey()

	// Unlike in etcd, a common name means nothing until an administrator binds it.
	expectUnbound := func(name string) {
		s := p.withCertificate(tls.VersionTLS13, p.ca.issue(certificateTemplate(name), key), key)
		_, err := pb.NewKVClient(s.connections[1]).Put(t.Context(), put)
		p.expectCode("the unbound name "+name, err, codes.InvalidArgument)
	}
	for _, name := range []string{"ada", "admin", "operator", "server", "URI:kvstore:user:admin"} {
		expectUnbound(name)
	}
	p.awaitLog("CN:ada", "kvstore user set USER --certificate")
	p.operate("user set ada --certificate CN:ada")

	valid := certificateTemplate("ada")
	expired := certificateTemplate("ada")
	expired.NotAfter = time.Now().Add(-time.Minute)
	early := certificateTemplate("ada")
	early.NotBefore = time.Now().Add(30 * time.Minute)
	otherCA := newAuthority()

	for _, issue := range []func(authority, *x509.Certificate, crypto.Signer) []byte{authority.issue, authority.issueVersion1} {
		for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
			for _, key := range []crypto.Signer{key, otherCA.key} {
				s := p.withCertificate(version, issue(p.ca, valid, key), key)
				if s.put(put) == nil || s.put(&pb.PutRequest{Key: []byte("/b/1")}) != nil {
					t.Error("etcd does not apply the role of the common name")
				}
			}

			for what, certificate := range map[string][]byte{
				"has expired":                         issue(p.ca, expired, key),
				"is not valid yet":                    issue(p.ca, early, key),
				"is of another CA with the same name": issue(otherCA, valid, key),
				"is for another key":                  issue(p.ca, valid, newKey()),
			} {
				s := p.withCertificate(version, certificate, key)
				for i, result := range send[pb.PutResponse](s, pb.KV_Put_FullMethodName, put) {
					if status.Code(result.err) != codes.Unavailable {
						t.Errorf("%s accepts a certificate that %s: %v", serverNames[i], what, result)
					}
				}
			}
		}
	}
	p.awaitLog("rejected a client certificate")

	p.operate("user set ada --no-certificate")
	expectUnbound("ada")
}
