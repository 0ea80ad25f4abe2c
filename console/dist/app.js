// node_modules/preact/dist/preact.mjs
var n, t, r, i, f, u, o, e, l, c, a, s, h = /* @__PURE__ */ Symbol.for("pv"), p = {}, y = [], v = /^m(i|n|o|s|text|space)$/, w = Array.isArray, d = y.slice, _ = Object.assign;
function g(n2) {
  n2 && n2.parentNode && n2.remove();
}
function m(r3, i3, f4, u3, o4) {
  var e3 = { type: r3, props: i3, key: f4, ref: u3, __k: null, __: null, __b: 0, __e: null, __c: null, constructor: h, __v: o4 || ++t, __i: -1, __u: 0 };
  return !o4 && n.vnode && n.vnode(e3), e3;
}
function $(n2) {
  return n2.children;
}
function x(n2, t3) {
  this.props = n2, this.context = t3, this.__g = 0;
}
function S(n2, t3) {
  if (t3 != null) {
    for (var r3; t3 < n2.__k.length; t3++) if ((r3 = n2.__k[t3]) && r3.__e) return r3.__e;
    if (typeof n2.type != "function" || n2.props.__P) return null;
  }
  return n2.__ && S(n2.__, n2.__i + 1);
}
function C(t3) {
  (8 & t3.__g || (t3.__g |= 8, i.push(t3), u++)) && f == n.debounceRendering || ((f = n.debounceRendering) || queueMicrotask)(j);
}
function j() {
  try {
    for (var t3, r3, e3, l3, c3, a4, s3, p3 = 1; i.length; ) if (n.__k && n.__k(), i.length > p3 && i.sort(o), t3 = i.shift(), p3 = i.length, t3 && 8 & t3.__g && (c3 = t3.__P) && (l3 = (r3 = t3.__v).__e, a4 = [], s3 = [], (e3 = _({ constructor: h }, r3)).__v = r3.__v + 1, n.vnode && n.vnode(e3), N(c3, e3, r3, t3.__n, c3.namespaceURI, 32 & r3.__u ? [l3] : null, a4, l3 || S(r3), 32 & r3.__u, s3), e3.__v = r3.__v, e3.__.__k[e3.__i] = e3, B(a4, e3, s3), r3.__ = r3.__e = null, e3.__e != l3)) for (; (e3 = e3.__) && e3.__c && !e3.props.__P; ) e3.__e = null, e3.__k.some(function(n2) {
      return n2 && (e3.__e = n2.__e);
    });
  } finally {
    (u = i.length) && (f || queueMicrotask)(j);
  }
}
function L(n2, t3, r3, i3, f4, u3, o4, e3, l3, c3, a4) {
  var s3, h3, v3, d3, _3, g3, k2, b = i3.__k || y;
  for (w(t3) || (t3 = [t3]), l3 = H(r3, t3, b, l3, g3 = t3.length), s3 = 0; s3 < g3; s3++) (v3 = r3.__k[s3]) != null && (h3 = ~v3.__i && b[v3.__i] || p, v3.__i = s3, k2 = N(n2, v3, h3, f4, u3, o4, e3, l3, c3, a4), d3 = v3.__e, (h3.ref != v3.ref || 8 & h3.__u) && (h3.ref && E(h3.ref, null, v3, h3), v3.ref && a4.push(v3.ref, v3.__c || d3, v3)), _3 = _3 || d3, !(4 & v3.__u) || v3.__v && l3 && l3 == h3.__e && typeof v3.type == "function" ? typeof v3.type == "function" && k2 !== void 0 ? l3 = k2 : d3 && (l3 = d3.nextSibling) : l3 = I(v3, l3, n2, !h3.__v), h3.__ && (h3.__ = h3.__e = null), v3.__u &= -21);
  return r3.__e = _3, l3;
}
function H(n2, t3, r3, i3, f4) {
  var u3, o4, e3, l3, c3, a4, s3, p3, y3, v3 = r3.length, d3 = v3, _3 = 0, g3 = 0, k2 = n2.__k = Array(f4);
  for (u3 = 0; u3 < f4; u3++) (o4 = t3[u3]) != null && typeof o4 != "boolean" && typeof o4 != "function" ? (typeof o4 != "object" || o4.constructor === String ? o4 = k2[u3] = m(null, o4) : w(o4) ? o4 = k2[u3] = m($, { children: o4 }) : o4.constructor === h && o4.__b ? o4 = k2[u3] = m(o4.type, o4.props, o4.key, o4.ref, o4.__v) : k2[u3] = o4, l3 = u3 + _3, o4.__ = n2, o4.__b = n2.__b + 1, e3 = null, ~(c3 = o4.__i = A(o4, r3, l3, d3)) && (d3--, (e3 = r3[c3]) && (e3.__u |= 2)), e3 && e3.__v ? (o4.__u |= 16, c3 == l3 - 1 ? _3-- : c3 == l3 + 1 ? _3++ : c3 != l3 && (c3 > l3 ? _3-- : _3++, g3 = 1)) : (~c3 || (f4 > v3 ? _3-- : f4 < v3 && _3++), typeof o4.type != "function" && (o4.__u |= 4))) : k2[u3] = null;
  if (g3) {
    for (a4 = [], s3 = [], u3 = 0; u3 < f4; u3++) if ((o4 = k2[u3]) && 16 & o4.__u) {
      for (_3 = 0, p3 = a4.length; _3 < p3; ) a4[y3 = _3 + p3 >> 1] < o4.__i ? _3 = y3 + 1 : p3 = y3;
      a4[_3] = o4.__i, s3[u3] = _3 + 1;
    }
    for (_3 = a4.length; u3--; ) s3[u3] && (s3[u3] == _3 ? _3-- : k2[u3].__u |= 4);
  }
  if (d3) for (u3 = 0; u3 < v3; u3++) !(e3 = r3[u3]) || 2 & e3.__u || (e3.__e == i3 && (i3 = S(e3)), F(e3, e3));
  return i3;
}
function I(n2, t3, r3, i3) {
  var f4, u3, o4, e3, l3;
  if (typeof n2.type == "function") {
    if (n2.props.__P) return t3;
    if (f4 = n2.__k) for (u3 = 0; u3 < f4.length; u3++) (o4 = f4[u3]) && (o4.__ = n2, t3 = I(o4, t3, r3, !1));
    return t3;
  }
  for (t3 && !t3.parentNode && (t3 = S(n2)) && !t3.parentNode && (t3 = null), e3 = n2.__e, l3 = t3; l3 && l3.nodeType == 8; ) l3 = l3.nextSibling;
  for (e3 != l3 && (!i3 && r3.moveBefore && e3.parentNode ? r3.moveBefore(e3, t3) : r3.insertBefore(e3, t3 || null)), t3 = e3; (t3 = t3 && t3.nextSibling) && t3.nodeType == 8 && !t3.data.startsWith("$s"); ) ;
  return t3;
}
function A(n2, t3, r3, i3) {
  var f4, u3 = n2.key, o4 = n2.type, e3 = t3[r3], l3 = e3 && !(2 & e3.__u);
  if (e3 === null && u3 == null || l3 && u3 == e3.key && o4 == e3.type) return r3;
  if (i3 > (l3 ? 1 : 0)) {
    for (f4 = r3 - 1; f4 >= 0; f4--) if ((e3 = t3[f4]) && !(2 & e3.__u) && u3 == e3.key && o4 == e3.type) return f4;
    for (f4 = r3 + 1; f4 < t3.length; f4++) if ((e3 = t3[f4]) && !(2 & e3.__u) && u3 == e3.key && o4 == e3.type) return f4;
  }
  return -1;
}
function O(n2, t3, r3) {
  r3 == null && (r3 = ""), t3[0] == "-" ? n2.setProperty(t3, r3) : n2[t3] = r3;
}
function P(n2, t3, r3, i3, f4) {
  var u3, o4;
  if (t3 == "style") if (typeof r3 == "string") n2.style.cssText = r3;
  else {
    if (typeof i3 == "string" && (n2.style.cssText = i3 = ""), i3) for (t3 in i3) r3 && t3 in r3 || O(n2.style, t3);
    if (r3) for (t3 in r3) i3 && r3[t3] === i3[t3] || O(n2.style, t3, r3[t3]);
  }
  else if (t3[0] == "o" && t3[1] == "n") typeof r3 != "function" && (r3 = null), (n2.__e || (n2.__e = {}))[t3] = r3, r3 && typeof i3 == "function" || (o4 = a[t3] || (a[t3] = T(t3)), (n2.__a || (n2.__a = {}))[t3] = c, u3 = t3 != (t3 = t3.replace(l, "$1")), (t3 = t3.slice(2))[0] < "a" && (t3 = t3.toLowerCase()), r3 ? n2.addEventListener(t3, o4, u3) : n2.removeEventListener(t3, o4, u3));
  else {
    if (f4 == "http://www.w3.org/2000/svg") t3 = t3.replace(/xlink(H|:h)/, "h").replace(/sName$/, "s");
    else if (t3 != "width" && t3 != "height" && t3 != "href" && t3 != "list" && t3 != "form" && t3 != "tabIndex" && t3 != "download" && t3 != "rowSpan" && t3 != "colSpan" && t3 != "role" && t3 != "popover" && t3 in n2) try {
      return void (n2[t3] = r3 ?? "");
    } catch {
    }
    if (typeof r3 == "function") return;
    r3 == null || r3 === !1 && t3[4] != "-" ? n2.removeAttribute(t3) : n2.setAttribute(t3, t3 == "popover" && r3 == 1 ? "" : r3);
  }
}
function T(t3) {
  return function(r3) {
    var i3 = this.__e;
    if (i3) {
      if (i3 = i3[t3], r3[e] == null) r3[e] = c++;
      else if (r3[e] < this.__a[t3]) return;
      return i3(n.event ? n.event(r3) : r3);
    }
  };
}
function N(t3, r3, i3, f4, u3, o4, e3, l3, c3, a4) {
  var s3, p3, v3, w2, d3, k2, b, m3, M, C3, j2, H2, I2, q, A3, O3, P3, T2, N2 = r3.type;
  if (r3.constructor !== h) return null;
  128 & i3.__u && (c3 = 32 & i3.__u, s3 = i3.__c.__z) && (r3.__u |= c3, p3 = o4 = [], s3.nodeType == 8 ? l3 = V(s3, o4) : o4.push(s3), l3 = o4[0] || l3), (s3 = n.__b) && s3(r3);
  n: if (typeof N2 == "function") {
    v3 = e3.length;
    try {
      if (m3 = r3.props, M = (s3 = N2.prototype) && s3.render, C3 = (s3 = N2.contextType) && f4[s3.__c], j2 = s3 ? C3 ? C3.props.value : s3.__ : f4, (w2 = i3.__c) ? (r3.__c = w2, 2 & w2.__g && (w2.__g |= 1)) : (M ? r3.__c = w2 = new N2(m3, j2) : (r3.__c = w2 = new x(m3, j2), w2.constructor = N2, w2.render = G), C3 && C3.sub(w2), w2.state || (w2.state = {}), w2.__n = f4, w2.__g |= 8, w2.__h = [], w2.__k = []), M && (w2.__s || (w2.__s = w2.state), N2.getDerivedStateFromProps && (w2.__s == w2.state && (w2.__s = _({}, w2.__s)), _(w2.__s, N2.getDerivedStateFromProps(m3, w2.__s)))), d3 = w2.props, k2 = w2.state, w2.__v = r3, i3.__c) {
        if (m3 !== d3 && M && !N2.getDerivedStateFromProps && w2.componentWillReceiveProps && w2.componentWillReceiveProps(m3, j2), r3.__v == i3.__v && !(8 & w2.__g) || !(4 & w2.__g) && w2.shouldComponentUpdate && w2.shouldComponentUpdate(m3, w2.__s, j2) === !1) {
          r3.__v != i3.__v && (w2.props = m3, w2.state = w2.__s, w2.__g &= -9), r3.__e = i3.__e, r3.__k = i3.__k, r3.__k.some(function(n2) {
            n2 && (n2.__ = r3);
          }), y.push.apply(w2.__h, w2.__k), w2.__k = [], w2.__h.length && e3.push(w2), l3 = S(i3);
          break n;
        }
        w2.componentWillUpdate && w2.componentWillUpdate(m3, w2.__s, j2), M && w2.componentDidUpdate && w2.__h.push(function() {
          w2.componentDidUpdate(d3, k2, b);
        });
      } else M && !N2.getDerivedStateFromProps && w2.componentWillMount && w2.componentWillMount(), M && w2.componentDidMount && w2.__h.push(w2.componentDidMount);
      w2.context = j2, w2.props = m3, w2.__P = t3, w2.__g &= -5, H2 = n.__r, I2 = M ? 1 : 25;
      do
        w2.__g &= -9, H2 && H2(r3), s3 = w2.render(w2.props, w2.state = w2.__s, w2.context);
      while (8 & w2.__g && --I2);
      M && (y.push.apply(w2.__h, w2.__k), w2.__k = []), w2.state = w2.__s, w2.getChildContext && (f4 = _({}, f4, w2.getChildContext())), M && i3.__c && w2.getSnapshotBeforeUpdate && (b = w2.getSnapshotBeforeUpdate(d3, k2)), q = s3 && s3.type === $ && s3.key == null ? s3.props.children : s3, m3.__P && (s3 = l3, u3 = (t3 = m3.__P).namespaceURI, c3 = o4 = null, i3.props && i3.props.__P != t3 && (i3.__k.some(function(n2) {
        n2 && F(n2, n2);
      }), i3.__k = null), l3 = i3.__k && S(i3, 0)), l3 = L(t3, q, r3, i3, f4, u3, o4, e3, l3, c3, a4), m3.__P && (r3.__e = null, l3 = s3), r3.__u &= -161, p3 && p3.some(g), w2.__h.length && e3.push(w2), 1 & w2.__g && (w2.__g &= -4);
    } catch (t4) {
      if (e3.length = v3, r3.__v = null, c3 || o4) if (t4 && t4.then) {
        if (r3.__u |= 128 | c3, o4) {
          for (~(P3 = o4.indexOf(l3 || void 0)) || (P3 = o4.length); (T2 = o4[P3 - 1]) && T2.nodeType == 8; ) P3--;
          for (; P3 < o4.length; P3++) if (T2 = o4[P3]) if (o4[P3] = null, A3) {
            if (T2 == O3) break;
          } else {
            if (T2.nodeType != 8) break;
            T2.data.startsWith("$s") && (O3 = V(A3 = T2));
          }
        }
        if (!A3) {
          for (; l3 && l3.nodeType == 8 && l3.nextSibling; ) l3 = l3.nextSibling;
          A3 = l3;
        }
        (s3 = V(A3 = r3.__c.__z || (r3.__c.__z = A3))) ? (r3.__e = A3, l3 = s3) : r3.__e = l3, l3 = l3 && l3.nextSibling;
      } else o4 && o4.some(g);
      else r3.__e = i3.__e;
      r3.__k || (r3.__k = i3.__k || []), r3.__k.some(function(n2) {
        n2 && (n2.__ = r3);
      }), t4 && t4.then || z(r3), (s3 = i3.__c) && s3.__v != r3 && ((r3.__c = s3).__v = r3), n.__e(t4, r3, i3);
    }
  } else l3 = r3.__e = D(i3.__e, r3, i3, f4, u3, o4, e3, c3, a4, t3);
  return (s3 = n.diffed) && s3(r3), l3;
}
function V(n2, t3) {
  if (n2 && n2.nodeType == 8 && n2.data.startsWith("$s")) for (var r3 = 1; n2 = n2.nextSibling; ) {
    if (n2.nodeType == 8) {
      if (n2.data.startsWith("$s")) r3++;
      else if (n2.data.startsWith("/$s") && !--r3) return n2;
    }
    t3 && t3.push(n2);
  }
}
function z(n2) {
  n2 && (n2.__c && (n2.__c.__g |= 4), n2.__k && n2.__k.some(z));
}
function B(t3, r3, i3) {
  for (var f4 = 0; f4 < i3.length; ) E(i3[f4++], i3[f4++], i3[f4++]);
  n.__c && n.__c(r3, t3), t3.some(function(r4) {
    try {
      t3 = r4.__h, r4.__h = [], t3.some(function(n2) {
        n2.call(r4);
      });
    } catch (t4) {
      n.__e(t4, r4.__v);
    }
  });
}
function D(t3, r3, i3, f4, u3, o4, e3, l3, c3, a4) {
  var s3, h3, y3, w2, _3, k2, b, m3, M = i3.props || p, $2 = r3.props, x3 = r3.type;
  if (x3 == "svg" ? u3 = "http://www.w3.org/2000/svg" : x3 == "math" ? u3 = "http://www.w3.org/1998/Math/MathML" : u3 || (u3 = "http://www.w3.org/1999/xhtml"), o4) {
    for (s3 = 0; s3 < o4.length; s3++) if ((_3 = o4[s3]) && (x3 ? _3.localName == x3 : _3.nodeType == 3)) {
      t3 = _3, o4[s3] = null;
      break;
    }
  }
  if (!t3) {
    if (m3 = a4.ownerDocument || document, !x3) return m3.createTextNode($2);
    t3 = m3.createElementNS(u3, x3, $2.is ? $2 : a4), l3 && (n.__m && n.__m(r3, o4), l3 = !1), o4 = null;
  }
  if (x3) {
    if (a4 = x3 == "template" && t3.content || t3, o4 = x3 == "textarea" && $2.defaultValue != null ? null : o4 && d.call(a4.childNodes), !l3 && o4) for (M = {}, s3 = 0; s3 < t3.attributes.length; s3++) M[(_3 = t3.attributes[s3]).name] = _3.value;
    for (s3 in M) _3 = M[s3], s3 == "dangerouslySetInnerHTML" ? y3 = _3 : s3 == "children" || s3 in $2 || s3 == "value" && "defaultValue" in $2 || s3 == "checked" && "defaultChecked" in $2 || P(t3, s3, null, _3, u3);
    for (s3 in $2) _3 = $2[s3], s3 == "children" ? w2 = _3 : s3 == "dangerouslySetInnerHTML" ? h3 = _3 : s3 == "value" ? k2 = _3 : s3 == "checked" ? b = _3 : l3 && typeof _3 != "function" || M[s3] === _3 || P(t3, s3, _3, M[s3], u3);
    h3 ? (l3 || y3 && (h3.__html == y3.__html || h3.__html == t3.innerHTML) || (t3.innerHTML = h3.__html), r3.__k = []) : (y3 && (t3.textContent = ""), (x3 == "foreignObject" || u3 == "http://www.w3.org/1998/Math/MathML" && v.test(x3)) && (u3 = "http://www.w3.org/1999/xhtml"), L(a4, w2, r3, i3, f4, u3, o4, e3, o4 ? o4[0] : i3.__k && S(i3, 0), l3, c3), o4 && o4.some(g)), l3 && x3 != "textarea" || (s3 = "value", x3 == "progress" && k2 == null ? t3.removeAttribute(s3) : k2 == null || k2 === t3[s3] && (x3 != "progress" || k2) || P(t3, s3, k2, M[s3], u3), s3 = "checked", b != null && b != t3[s3] && P(t3, s3, b, M[s3], u3));
  } else M === $2 || l3 && t3.data == $2 || (t3.data = $2);
  return t3;
}
function E(t3, r3, i3, f4) {
  try {
    typeof t3 == "function" ? r3 ? r3.__x = t3(r3) || 1 : f4 && (f4 = f4.__c || f4.__e) && (r3 = f4.__x) && (f4.__x = null, typeof r3 == "function" ? r3() : t3(null)) : t3.current = r3;
  } catch (t4) {
    n.__e(t4, i3);
  }
}
function F(t3, r3, i3) {
  var f4, u3, o4, e3;
  if (n.unmount && n.unmount(t3), !(f4 = t3.ref) || f4.current && f4.current != t3.__e || E(f4, null, r3, t3), f4 = t3.__c) {
    if (f4.componentWillUnmount) try {
      f4.componentWillUnmount();
    } catch (t4) {
      n.__e(t4, r3);
    }
    f4.__P = f4.__n = null;
  }
  if (f4 = t3.__k) for (e3 = 0; e3 < f4.length; e3++) f4[e3] && F(f4[e3], r3, typeof t3.type != "function" || i3 && !t3.props.__P);
  i3 || ((f4 = t3.__c) && (f4 = f4.__z) && (u3 = V(f4, o4 = [])) && (f4 == t3.__e && o4.some(g), g(u3), g(f4)), g(t3.__e)), t3.__e = t3.__c = t3.__ = null;
}
function G(n2, t3, r3) {
  return this.constructor(n2, r3);
}
function J(t3, r3) {
  var i3, f4, u3, o4;
  n.__ && n.__(t3, r3), r3.nodeType == 9 && (r3 = r3.documentElement), f4 = (i3 = t3 && 32 & t3.__u) ? null : r3.__k, r3.__k = m($, { children: [t3] }), u3 = [], o4 = [], N(r3, r3.__k, f4 || p, p, r3.namespaceURI, f4 ? null : r3.firstChild ? d.call(r3.childNodes) : null, u3, f4 ? f4.__e : r3.firstChild, i3, o4), B(u3, r3.__k, o4), r3.__k.props.children = null;
}
n = { __e: function(n2, t3, r3, i3) {
  for (var f4, o4, e3; t3 = t3.__; ) if ((f4 = t3.__c) && (t3 = f4.__v) && !(1 & f4.__g)) {
    f4.__g |= 4;
    try {
      if ((e3 = (o4 = f4.constructor) && o4.getDerivedStateFromError) && f4.setState(o4.getDerivedStateFromError(n2)), f4.componentDidCatch && (f4.componentDidCatch(n2, i3 || {}), e3 = 1), e3 && 8 & f4.__g) return void (f4.__g |= 2);
    } catch (t4) {
      n2 = t4;
    }
  }
  throw u = 0, n2;
} }, t = 0, r = function(n2) {
  return n2 != null && n2.constructor === h;
}, x.prototype.setState = function(n2, t3) {
  var r3 = this.__s;
  r3 && r3 != this.state || (r3 = this.__s = _({}, this.state)), typeof n2 == "function" && (n2 = n2(_({}, r3), this.props)), n2 && (_(r3, n2), this.__v && (t3 && this.__k.push(t3), C(this)));
}, x.prototype.forceUpdate = function(n2) {
  this.__v && (this.__g |= 4, n2 && this.__h.push(n2), C(this));
}, x.prototype.render = $, i = [], u = 0, o = function(n2, t3) {
  return n2.__v.__b - t3.__v.__b;
}, e = /* @__PURE__ */ Symbol(), l = /(PointerCapture)$|Capture$/i, c = 0, a = {}, s = 0;

// node_modules/preact/hooks/dist/hooks.mjs
var t2, r2, u2, o2 = Object.is, i2 = 0, f2 = [], c2 = [], e2 = n, a2 = e2.__r, v2 = e2.diffed, l2 = e2.__c, h2 = e2.unmount;
function m2(n2) {
  var u3 = t2++;
  e2.__h && e2.__h(r2, u3, i2 || n2), i2 = 0;
  var o4 = r2.__H || (r2.__H = { __: [], __h: [] });
  return o4.__[u3] || (o4.__[u3] = {});
}
function s2(n2) {
  return i2 = 1, p2(D2, n2);
}
function p2(n2, t3, u3) {
  var i3, f4 = m2(2);
  return f4.t = n2, f4.__c || (f4.__ = [u3 ? u3(t3) : D2(void 0, t3), function(n3) {
    var t4 = (f4.__N || f4.__)[0], r3 = f4.t(t4, n3);
    o2(t4, r3) || (f4.__N = [r3, f4.__[1]], f4.__c.setState({}));
  }], f4.__c = r2, r2.__f || (r2.__f = !0, r2.shouldComponentUpdate = (i3 = r2.shouldComponentUpdate, function(n3, t4, r3) {
    var u4 = this.__H;
    if (!u4) return !0;
    var f5 = !1, c3 = this.props != n3;
    if (u4.__.some(function(n4) {
      n4.__N && (f5 = !0, o2(n4.__[0], n4.__N[0]) || (c3 = !0));
    }), i3) {
      var e3 = i3.call(this, n3, t4, r3);
      return f5 ? e3 || c3 : e3;
    }
    return !f5 || c3;
  }))), f4.__;
}
function y2(n2, t3) {
  var u3 = m2(3);
  !e2.__s && C2(u3.__H, t3) && (u3.__P = !0, u3.__ = n2, u3.u = t3, r2.__H.__h.push(u3));
}
function d2(n2, t3) {
  var u3 = m2(4);
  !e2.__s && C2(u3.__H, t3) && (u3.__P = !1, u3.__ = n2, u3.u = t3, r2.__h.push(u3));
}
function _2(n2) {
  return i2 = 5, A2(function() {
    return { current: n2 };
  }, []);
}
function A2(n2, t3) {
  var r3 = m2(7);
  return C2(r3.__H, t3) && (r3.__ = n2(), r3.__H = t3), r3.__;
}
function x2(n2) {
  for (var t3, r3 = [], u3 = function() {
    try {
      z2(t3);
    } catch (u4) {
      n2 ? e2.__e(u4, { __: (t3 = t3.__P) && t3.__v }) : (t3.__c = function() {
        throw u4;
      }, r3.push(t3));
    }
  }; t3 = c2.shift(); ) u3();
  c2 = r3;
}
function O2() {
  var n2;
  do
    for (x2(1); n2 = f2.shift(); ) {
      var t3 = n2.__H;
      if (n2.__P && t3) try {
        t3.__h.some(z2), t3.__h.some(B2), t3.__h = [];
      } catch (r3) {
        t3.__h = [], e2.__e(r3, n2.__v);
      }
    }
  while (c2.length);
}
e2.__k = x2, e2.__r = function(n2) {
  a2 && a2(n2);
  var u3 = n2.__c, o4 = u3.__H;
  o4 && (r2 == u3 ? u3.__h = [] : (o4.__h.some(z2), o4.__h.some(B2)), o4.__h = [], o4.__.some(function(n3) {
    n3.__N && (n3.__ = n3.__N), n3.u = n3.__N = void 0;
  })), r2 = u3, t2 = 0;
}, e2.diffed = function(n2) {
  v2 && v2(n2);
  var t3 = n2.__c;
  t3 && t3.__H && (t3.__H.__h.length && k(f2.push(t3)), t3.__H.__.some(function(n3) {
    n3.u && (n3.__H = n3.u);
  })), r2 = null;
}, e2.__c = function(n2, t3) {
  t3.some(function(n3) {
    try {
      n3.__h.some(z2), n3.__h = n3.__h.filter(function(n4) {
        return !n4.__ || B2(n4);
      });
    } catch (t4) {
      n3.__h = [function() {
        throw t4;
      }];
    }
  }), l2 && l2(n2, t3);
}, e2.unmount = function(n2) {
  h2 && h2(n2);
  var t3, r3, u3 = n2.__c;
  u3 && u3.__H && (u3.__H.__.some(function(u4) {
    try {
      if (u4.__P && u4.__c) {
        if (r3 === void 0) {
          for (r3 = n2.__; r3 && (!r3.__c || !r3.__c.__P); ) r3 = r3.__;
          r3 = r3 && r3.__c;
        }
        u4.__P = r3, k(c2.push(u4));
      } else z2(u4);
    } catch (n3) {
      t3 = n3;
    }
  }), u3.__H = void 0, t3 && e2.__e(t3, u3.__v));
};
var P2 = typeof requestAnimationFrame == "function";
function g2(n2) {
  var t3 = function() {
    clearTimeout(r3), P2 && cancelAnimationFrame(u3), setTimeout(n2);
  }, r3 = setTimeout(t3, 35), u3 = P2 && requestAnimationFrame(t3);
}
function k(n2) {
  n2 != 1 && u2 == e2.requestAnimationFrame || ((u2 = e2.requestAnimationFrame) || g2)(O2);
}
function z2(n2) {
  var t3 = n2.__c;
  typeof t3 == "function" && (n2.__c = void 0, t3());
}
function B2(n2) {
  n2.__c = n2.__();
}
function C2(n2, t3) {
  return !n2 || n2.length != t3.length || t3.some(function(t4, r3) {
    return !o2(t4, n2[r3]);
  });
}
function D2(n2, t3) {
  return typeof t3 == "function" ? t3(n2) : t3;
}

// node_modules/@connectrpc/connect/dist/esm/code.js
var Code;
(function(Code2) {
  Code2[Code2.Canceled = 1] = "Canceled", Code2[Code2.Unknown = 2] = "Unknown", Code2[Code2.InvalidArgument = 3] = "InvalidArgument", Code2[Code2.DeadlineExceeded = 4] = "DeadlineExceeded", Code2[Code2.NotFound = 5] = "NotFound", Code2[Code2.AlreadyExists = 6] = "AlreadyExists", Code2[Code2.PermissionDenied = 7] = "PermissionDenied", Code2[Code2.ResourceExhausted = 8] = "ResourceExhausted", Code2[Code2.FailedPrecondition = 9] = "FailedPrecondition", Code2[Code2.Aborted = 10] = "Aborted", Code2[Code2.OutOfRange = 11] = "OutOfRange", Code2[Code2.Unimplemented = 12] = "Unimplemented", Code2[Code2.Internal = 13] = "Internal", Code2[Code2.Unavailable = 14] = "Unavailable", Code2[Code2.DataLoss = 15] = "DataLoss", Code2[Code2.Unauthenticated = 16] = "Unauthenticated";
})(Code || (Code = {}));

// node_modules/@bufbuild/protobuf/dist/esm/is-message.js
function isMessage(arg, schema) {
  return arg !== null && typeof arg == "object" && "$typeName" in arg && typeof arg.$typeName == "string" ? schema === void 0 ? !0 : schema.typeName === arg.$typeName : !1;
}

// node_modules/@bufbuild/protobuf/dist/esm/descriptors.js
var ScalarType;
(function(ScalarType2) {
  ScalarType2[ScalarType2.DOUBLE = 1] = "DOUBLE", ScalarType2[ScalarType2.FLOAT = 2] = "FLOAT", ScalarType2[ScalarType2.INT64 = 3] = "INT64", ScalarType2[ScalarType2.UINT64 = 4] = "UINT64", ScalarType2[ScalarType2.INT32 = 5] = "INT32", ScalarType2[ScalarType2.FIXED64 = 6] = "FIXED64", ScalarType2[ScalarType2.FIXED32 = 7] = "FIXED32", ScalarType2[ScalarType2.BOOL = 8] = "BOOL", ScalarType2[ScalarType2.STRING = 9] = "STRING", ScalarType2[ScalarType2.BYTES = 12] = "BYTES", ScalarType2[ScalarType2.UINT32 = 13] = "UINT32", ScalarType2[ScalarType2.SFIXED32 = 15] = "SFIXED32", ScalarType2[ScalarType2.SFIXED64 = 16] = "SFIXED64", ScalarType2[ScalarType2.SINT32 = 17] = "SINT32", ScalarType2[ScalarType2.SINT64 = 18] = "SINT64";
})(ScalarType || (ScalarType = {}));

// node_modules/@bufbuild/protobuf/dist/esm/wire/varint.js
function varint64read() {
  let lowBits = 0, highBits = 0;
  for (let shift = 0; shift < 28; shift += 7) {
    let b = this.buf[this.pos++];
    if (lowBits |= (b & 127) << shift, (b & 128) == 0)
      return this.assertBounds(), [lowBits, highBits];
  }
  let middleByte = this.buf[this.pos++];
  if (lowBits |= (middleByte & 15) << 28, highBits = (middleByte & 112) >> 4, (middleByte & 128) == 0)
    return this.assertBounds(), [lowBits, highBits];
  for (let shift = 3; shift <= 31; shift += 7) {
    let b = this.buf[this.pos++];
    if (highBits |= (b & 127) << shift, (b & 128) == 0)
      return this.assertBounds(), [lowBits, highBits];
  }
  throw new Error("invalid varint");
}
function varint64write(lo, hi, bytes2) {
  for (let i3 = 0; i3 < 28; i3 = i3 + 7) {
    let shift = lo >>> i3, hasNext = !(!(shift >>> 7) && hi == 0), byte = (hasNext ? shift | 128 : shift) & 255;
    if (bytes2.push(byte), !hasNext)
      return;
  }
  let splitBits = lo >>> 28 & 15 | (hi & 7) << 4, hasMoreBits = hi >> 3 != 0;
  if (bytes2.push((hasMoreBits ? splitBits | 128 : splitBits) & 255), !!hasMoreBits) {
    for (let i3 = 3; i3 < 31; i3 = i3 + 7) {
      let shift = hi >>> i3, hasNext = !!(shift >>> 7), byte = (hasNext ? shift | 128 : shift) & 255;
      if (bytes2.push(byte), !hasNext)
        return;
    }
    bytes2.push(hi >>> 31 & 1);
  }
}
var TWO_PWR_32_DBL = 4294967296;
function int64FromString(dec) {
  let minus = dec[0] === "-";
  minus && (dec = dec.slice(1));
  let base = 1e6, lowBits = 0, highBits = 0;
  function add1e6digit(begin2, end) {
    let digit1e6 = Number(dec.slice(begin2, end));
    highBits *= base, lowBits = lowBits * base + digit1e6, lowBits >= TWO_PWR_32_DBL && (highBits = highBits + (lowBits / TWO_PWR_32_DBL | 0), lowBits = lowBits % TWO_PWR_32_DBL);
  }
  return add1e6digit(-24, -18), add1e6digit(-18, -12), add1e6digit(-12, -6), add1e6digit(-6), minus ? negate(lowBits, highBits) : newBits(lowBits, highBits);
}
function int64ToString(lo, hi) {
  let bits = newBits(lo, hi), negative = bits.hi & 2147483648;
  negative && (bits = negate(bits.lo, bits.hi));
  let result = uInt64ToString(bits.lo, bits.hi);
  return negative ? "-" + result : result;
}
function uInt64ToString(lo, hi) {
  if ({ lo, hi } = toUnsigned(lo, hi), hi <= 2097151)
    return String(TWO_PWR_32_DBL * hi + lo);
  let low = lo & 16777215, mid = (lo >>> 24 | hi << 8) & 16777215, high = hi >> 16 & 65535, digitA = low + mid * 6777216 + high * 6710656, digitB = mid + high * 8147497, digitC = high * 2, base = 1e7;
  return digitA >= base && (digitB += Math.floor(digitA / base), digitA %= base), digitB >= base && (digitC += Math.floor(digitB / base), digitB %= base), digitC.toString() + decimalFrom1e7WithLeadingZeros(digitB) + decimalFrom1e7WithLeadingZeros(digitA);
}
function toUnsigned(lo, hi) {
  return { lo: lo >>> 0, hi: hi >>> 0 };
}
function newBits(lo, hi) {
  return { lo: lo | 0, hi: hi | 0 };
}
function negate(lowBits, highBits) {
  return highBits = ~highBits, lowBits ? lowBits = ~lowBits + 1 : highBits += 1, newBits(lowBits, highBits);
}
var decimalFrom1e7WithLeadingZeros = (digit1e7) => {
  let partial = String(digit1e7);
  return "0000000".slice(partial.length) + partial;
};
function varint32write(value, bytes2) {
  if (value >= 0) {
    for (; value > 127; )
      bytes2.push(value & 127 | 128), value = value >>> 7;
    bytes2.push(value);
  } else {
    for (let i3 = 0; i3 < 9; i3++)
      bytes2.push(value & 127 | 128), value = value >> 7;
    bytes2.push(1);
  }
}
function varint32read() {
  let b = this.buf[this.pos++], result = b & 127;
  if ((b & 128) == 0)
    return this.assertBounds(), result;
  if (b = this.buf[this.pos++], result |= (b & 127) << 7, (b & 128) == 0)
    return this.assertBounds(), result;
  if (b = this.buf[this.pos++], result |= (b & 127) << 14, (b & 128) == 0)
    return this.assertBounds(), result;
  if (b = this.buf[this.pos++], result |= (b & 127) << 21, (b & 128) == 0)
    return this.assertBounds(), result;
  b = this.buf[this.pos++], result |= (b & 15) << 28;
  for (let readBytes = 5; (b & 128) !== 0 && readBytes < 10; readBytes++)
    b = this.buf[this.pos++];
  if ((b & 128) != 0)
    throw new Error("invalid varint");
  return this.assertBounds(), result >>> 0;
}

// node_modules/@bufbuild/protobuf/dist/esm/proto-int64.js
var protoInt64 = /* @__PURE__ */ makeInt64Support();
function makeInt64Support() {
  let dv = new DataView(new ArrayBuffer(8));
  if (typeof BigInt == "function" && typeof dv.getBigInt64 == "function" && typeof dv.getBigUint64 == "function" && typeof dv.setBigInt64 == "function" && typeof dv.setBigUint64 == "function" && (!!globalThis.Deno || !!globalThis.Bun || typeof process != "object" || typeof process.env != "object" || process.env.BUF_BIGINT_DISABLE !== "1")) {
    let MIN = BigInt("-9223372036854775808"), MAX = BigInt("9223372036854775807"), UMIN = BigInt("0"), UMAX = BigInt("18446744073709551615");
    return {
      zero: BigInt(0),
      supported: !0,
      parse(value) {
        let bi = typeof value == "bigint" ? value : BigInt(value);
        if (bi > MAX || bi < MIN)
          throw new Error(`invalid int64: ${value}`);
        return bi;
      },
      uParse(value) {
        let bi = typeof value == "bigint" ? value : BigInt(value);
        if (bi > UMAX || bi < UMIN)
          throw new Error(`invalid uint64: ${value}`);
        return bi;
      },
      enc(value) {
        return dv.setBigInt64(0, this.parse(value), !0), {
          lo: dv.getInt32(0, !0),
          hi: dv.getInt32(4, !0)
        };
      },
      uEnc(value) {
        return dv.setBigInt64(0, this.uParse(value), !0), {
          lo: dv.getInt32(0, !0),
          hi: dv.getInt32(4, !0)
        };
      },
      dec(lo, hi) {
        return dv.setInt32(0, lo, !0), dv.setInt32(4, hi, !0), dv.getBigInt64(0, !0);
      },
      uDec(lo, hi) {
        return dv.setInt32(0, lo, !0), dv.setInt32(4, hi, !0), dv.getBigUint64(0, !0);
      }
    };
  }
  return {
    zero: "0",
    supported: !1,
    parse(value) {
      return typeof value != "string" && (value = value.toString()), assertInt64String(value), value;
    },
    uParse(value) {
      return typeof value != "string" && (value = value.toString()), assertUInt64String(value), value;
    },
    enc(value) {
      return typeof value != "string" && (value = value.toString()), assertInt64String(value), int64FromString(value);
    },
    uEnc(value) {
      return typeof value != "string" && (value = value.toString()), assertUInt64String(value), int64FromString(value);
    },
    dec(lo, hi) {
      return int64ToString(lo, hi);
    },
    uDec(lo, hi) {
      return uInt64ToString(lo, hi);
    }
  };
}
function assertInt64String(value) {
  if (!/^-?[0-9]+$/.test(value))
    throw new Error("invalid int64: " + value);
}
function assertUInt64String(value) {
  if (!/^[0-9]+$/.test(value))
    throw new Error("invalid uint64: " + value);
}

// node_modules/@bufbuild/protobuf/dist/esm/reflect/scalar.js
function scalarZeroValue(type, longAsString) {
  switch (type) {
    case ScalarType.STRING:
      return "";
    case ScalarType.BOOL:
      return !1;
    case ScalarType.DOUBLE:
    case ScalarType.FLOAT:
      return 0;
    case ScalarType.INT64:
    case ScalarType.UINT64:
    case ScalarType.SFIXED64:
    case ScalarType.FIXED64:
    case ScalarType.SINT64:
      return longAsString ? "0" : protoInt64.zero;
    case ScalarType.BYTES:
      return new Uint8Array(0);
    default:
      return 0;
  }
}
function isScalarZeroValue(type, value) {
  switch (type) {
    case ScalarType.BOOL:
      return value === !1;
    case ScalarType.STRING:
      return value === "";
    case ScalarType.BYTES:
      return value instanceof Uint8Array && !value.byteLength;
    case ScalarType.DOUBLE:
    case ScalarType.FLOAT:
      return Object.is(value, 0);
    default:
      return value == 0;
  }
}

// node_modules/@bufbuild/protobuf/dist/esm/reflect/unsafe.js
var IMPLICIT = 2, unsafeLocal = /* @__PURE__ */ Symbol.for("reflect unsafe local");
function unsafeOneofCase(target, oneof) {
  let c3 = target[oneof.localName].case;
  return c3 === void 0 ? c3 : oneof.fields.find((f4) => f4.localName === c3);
}
function unsafeIsSet(target, field) {
  let name = field.localName;
  if (field.oneof)
    return target[field.oneof.localName].case === name;
  if (field.presence != IMPLICIT)
    return target[name] !== void 0 && Object.prototype.hasOwnProperty.call(target, name);
  switch (field.fieldKind) {
    case "list":
      return target[name].length > 0;
    case "map":
      return Object.keys(target[name]).length > 0;
    case "scalar":
      return !isScalarZeroValue(field.scalar, target[name]);
    case "enum":
      return target[name] !== field.enum.values[0].number;
  }
  throw new Error("message field with implicit presence");
}
function unsafeIsSetExplicit(target, localName) {
  return Object.prototype.hasOwnProperty.call(target, localName) && target[localName] !== void 0;
}
function unsafeGet(target, field) {
  if (field.oneof) {
    let oneof = target[field.oneof.localName];
    return oneof.case === field.localName ? oneof.value : void 0;
  }
  return target[field.localName];
}
function unsafeSet(target, field, value) {
  field.oneof ? target[field.oneof.localName] = {
    case: field.localName,
    value
  } : target[field.localName] = value;
}
function unsafeClear(target, field) {
  let name = field.localName;
  if (field.oneof) {
    let oneofLocalName = field.oneof.localName;
    target[oneofLocalName].case === name && (target[oneofLocalName] = { case: void 0 });
  } else if (field.presence != IMPLICIT)
    delete target[name];
  else
    switch (field.fieldKind) {
      case "map":
        target[name] = {};
        break;
      case "list":
        target[name] = [];
        break;
      case "enum":
        target[name] = field.enum.values[0].number;
        break;
      case "scalar":
        target[name] = scalarZeroValue(field.scalar, field.longAsString);
        break;
    }
}

// node_modules/@bufbuild/protobuf/dist/esm/reflect/guard.js
function isObject(arg) {
  return arg !== null && typeof arg == "object" && !Array.isArray(arg);
}
function isReflectList(arg, field) {
  var _a, _b, _c, _d;
  if (isObject(arg) && unsafeLocal in arg && "add" in arg && "field" in arg && typeof arg.field == "function") {
    if (field !== void 0) {
      let a4 = field, b = arg.field();
      return a4.listKind == b.listKind && a4.scalar === b.scalar && ((_a = a4.message) === null || _a === void 0 ? void 0 : _a.typeName) === ((_b = b.message) === null || _b === void 0 ? void 0 : _b.typeName) && ((_c = a4.enum) === null || _c === void 0 ? void 0 : _c.typeName) === ((_d = b.enum) === null || _d === void 0 ? void 0 : _d.typeName);
    }
    return !0;
  }
  return !1;
}
function isReflectMap(arg, field) {
  var _a, _b, _c, _d;
  if (isObject(arg) && unsafeLocal in arg && "has" in arg && "field" in arg && typeof arg.field == "function") {
    if (field !== void 0) {
      let a4 = field, b = arg.field();
      return a4.mapKey === b.mapKey && a4.mapKind == b.mapKind && a4.scalar === b.scalar && ((_a = a4.message) === null || _a === void 0 ? void 0 : _a.typeName) === ((_b = b.message) === null || _b === void 0 ? void 0 : _b.typeName) && ((_c = a4.enum) === null || _c === void 0 ? void 0 : _c.typeName) === ((_d = b.enum) === null || _d === void 0 ? void 0 : _d.typeName);
    }
    return !0;
  }
  return !1;
}
function isReflectMessage(arg, messageDesc2) {
  return isObject(arg) && unsafeLocal in arg && "desc" in arg && isObject(arg.desc) && arg.desc.kind === "message" && (messageDesc2 === void 0 || arg.desc.typeName == messageDesc2.typeName);
}

// node_modules/@bufbuild/protobuf/dist/esm/wkt/wrappers.js
function isWrapper(arg) {
  return isWrapperTypeName(arg.$typeName);
}
function isWrapperDesc(messageDesc2) {
  let f4 = messageDesc2.fields[0];
  return isWrapperTypeName(messageDesc2.typeName) && f4 !== void 0 && f4.fieldKind == "scalar" && f4.name == "value" && f4.number == 1;
}
function hasCustomJsonRepresentation(desc) {
  switch (desc.typeName) {
    case "google.protobuf.Any":
    case "google.protobuf.Timestamp":
    case "google.protobuf.Duration":
    case "google.protobuf.FieldMask":
    case "google.protobuf.Struct":
    case "google.protobuf.Value":
    case "google.protobuf.ListValue":
      return !0;
    default:
      return isWrapperDesc(desc);
  }
}
function isWrapperTypeName(name) {
  return name.startsWith("google.protobuf.") && [
    "DoubleValue",
    "FloatValue",
    "Int64Value",
    "UInt64Value",
    "Int32Value",
    "UInt32Value",
    "BoolValue",
    "StringValue",
    "BytesValue"
  ].includes(name.substring(16));
}

// node_modules/@bufbuild/protobuf/dist/esm/create.js
var EDITION_PROTO3 = 999, EDITION_PROTO2 = 998, IMPLICIT2 = 2;
function create(schema, init) {
  if (isMessage(init, schema))
    return init;
  let message = createZeroMessage(schema);
  return init !== void 0 && initMessage(schema, message, init), message;
}
function initMessage(messageDesc2, message, init) {
  for (let member of messageDesc2.members) {
    let value = init[member.localName];
    if (value == null)
      continue;
    let field;
    if (member.kind == "oneof") {
      let oneofField = unsafeOneofCase(init, member);
      if (!oneofField)
        continue;
      field = oneofField, value = unsafeGet(init, oneofField);
    } else
      field = member;
    switch (field.fieldKind) {
      case "message":
        value = toMessage(field, value);
        break;
      case "scalar":
        value = initScalar(field, value);
        break;
      case "list":
        value = initList(field, value);
        break;
      case "map":
        value = initMap(field, value);
        break;
    }
    unsafeSet(message, field, value);
  }
  return message;
}
function initScalar(field, value) {
  return field.scalar == ScalarType.BYTES ? toU8Arr(value) : value;
}
function initMap(field, value) {
  if (isObject(value)) {
    if (field.scalar == ScalarType.BYTES)
      return convertObjectValues(value, toU8Arr);
    if (field.mapKind == "message")
      return convertObjectValues(value, (val) => toMessage(field, val));
  }
  return value;
}
function initList(field, value) {
  if (Array.isArray(value)) {
    if (field.scalar == ScalarType.BYTES)
      return value.map(toU8Arr);
    if (field.listKind == "message")
      return value.map((item) => toMessage(field, item));
  }
  return value;
}
function toMessage(field, value) {
  if (field.fieldKind == "message" && !field.oneof && isWrapperDesc(field.message))
    return initScalar(field.message.fields[0], value);
  if (isObject(value)) {
    if (field.message.typeName == "google.protobuf.Struct" && field.parent.typeName !== "google.protobuf.Value")
      return value;
    if (!isMessage(value, field.message))
      return create(field.message, value);
  }
  return value;
}
function toU8Arr(value) {
  return Array.isArray(value) ? new Uint8Array(value) : value;
}
function convertObjectValues(obj, fn) {
  let ret = {};
  for (let entry of Object.entries(obj))
    ret[entry[0]] = fn(entry[1]);
  return ret;
}
var tokenZeroMessageField = /* @__PURE__ */ Symbol(), messagePrototypes = /* @__PURE__ */ new WeakMap();
function createZeroMessage(desc) {
  let msg;
  if (needsPrototypeChain(desc)) {
    let cached = messagePrototypes.get(desc), prototype, members;
    if (cached)
      ({ prototype, members } = cached);
    else {
      prototype = {}, members = /* @__PURE__ */ new Set();
      for (let member of desc.members)
        member.kind != "oneof" && (member.fieldKind != "scalar" && member.fieldKind != "enum" || member.presence != IMPLICIT2 && (members.add(member), prototype[member.localName] = createZeroField(member)));
      messagePrototypes.set(desc, { prototype, members });
    }
    msg = Object.create(prototype), msg.$typeName = desc.typeName;
    for (let member of desc.members)
      members.has(member) || member.kind == "field" && (member.fieldKind == "message" || (member.fieldKind == "scalar" || member.fieldKind == "enum") && member.presence != IMPLICIT2) || (msg[member.localName] = createZeroField(member));
  } else {
    msg = {
      $typeName: desc.typeName
    };
    for (let member of desc.members)
      (member.kind == "oneof" || member.presence == IMPLICIT2) && (msg[member.localName] = createZeroField(member));
  }
  return msg;
}
function needsPrototypeChain(desc) {
  switch (desc.file.edition) {
    case EDITION_PROTO3:
      return !1;
    case EDITION_PROTO2:
      return !0;
    default:
      return desc.fields.some((f4) => f4.presence != IMPLICIT2 && f4.fieldKind != "message" && !f4.oneof);
  }
}
function createZeroField(field) {
  if (field.kind == "oneof")
    return { case: void 0 };
  if (field.fieldKind == "list")
    return [];
  if (field.fieldKind == "map")
    return {};
  if (field.fieldKind == "message")
    return tokenZeroMessageField;
  let defaultValue = field.getDefaultValue();
  return defaultValue !== void 0 ? field.fieldKind == "scalar" && field.longAsString ? defaultValue.toString() : defaultValue : field.fieldKind == "scalar" ? scalarZeroValue(field.scalar, field.longAsString) : field.enum.values[0].number;
}

// node_modules/@bufbuild/protobuf/dist/esm/reflect/error.js
var errorNames = [
  "FieldValueInvalidError",
  "FieldListRangeError",
  "ForeignFieldError"
], FieldError = class extends Error {
  constructor(fieldOrOneof, message, name = "FieldValueInvalidError") {
    super(message), this.name = name, this.field = () => fieldOrOneof;
  }
};
function isFieldError(arg) {
  return arg instanceof Error && errorNames.includes(arg.name) && "field" in arg && typeof arg.field == "function";
}

// node_modules/@bufbuild/protobuf/dist/esm/wire/text-encoding.js
var symbol = /* @__PURE__ */ Symbol.for("@bufbuild/protobuf/text-encoding");
function getTextEncoding() {
  if (globalThis[symbol] == null) {
    let te = new globalThis.TextEncoder(), td = new globalThis.TextDecoder(), tdStrict;
    globalThis[symbol] = {
      encodeUtf8(text2) {
        return te.encode(text2);
      },
      decodeUtf8(bytes2, strict) {
        return strict ? (tdStrict === void 0 && (tdStrict = new globalThis.TextDecoder("utf-8", { fatal: !0 })), tdStrict.decode(bytes2)) : td.decode(bytes2);
      },
      checkUtf8(text2) {
        try {
          return encodeURIComponent(text2), !0;
        } catch {
          return !1;
        }
      }
    };
  }
  return globalThis[symbol];
}

// node_modules/@bufbuild/protobuf/dist/esm/wire/binary-encoding.js
var WireType;
(function(WireType2) {
  WireType2[WireType2.Varint = 0] = "Varint", WireType2[WireType2.Bit64 = 1] = "Bit64", WireType2[WireType2.LengthDelimited = 2] = "LengthDelimited", WireType2[WireType2.StartGroup = 3] = "StartGroup", WireType2[WireType2.EndGroup = 4] = "EndGroup", WireType2[WireType2.Bit32 = 5] = "Bit32";
})(WireType || (WireType = {}));
var FLOAT32_MAX = 34028234663852886e22, FLOAT32_MIN = -34028234663852886e22, UINT32_MAX = 4294967295, INT32_MAX = 2147483647, INT32_MIN = -2147483648, BinaryWriter = class {
  constructor(encodeUtf8 = getTextEncoding().encodeUtf8) {
    this.encodeUtf8 = encodeUtf8, this.stack = [], this.chunks = [], this.buf = [];
  }
  /**
   * Return all bytes written and reset this writer.
   */
  finish() {
    this.buf.length && (this.chunks.push(new Uint8Array(this.buf)), this.buf = []);
    let len = 0;
    for (let i3 = 0; i3 < this.chunks.length; i3++)
      len += this.chunks[i3].length;
    let bytes2 = new Uint8Array(len), offset = 0;
    for (let i3 = 0; i3 < this.chunks.length; i3++)
      bytes2.set(this.chunks[i3], offset), offset += this.chunks[i3].length;
    return this.chunks = [], bytes2;
  }
  /**
   * Start a new fork for length-delimited data like a message
   * or a packed repeated field.
   *
   * Must be joined later with `join()`.
   */
  fork() {
    return this.stack.push({ chunks: this.chunks, buf: this.buf }), this.chunks = [], this.buf = [], this;
  }
  /**
   * Join the last fork. Write its length and bytes, then
   * return to the previous state.
   */
  join() {
    let chunk = this.finish(), prev = this.stack.pop();
    if (!prev)
      throw new Error("invalid state, fork stack empty");
    return this.chunks = prev.chunks, this.buf = prev.buf, this.uint32(chunk.byteLength), this.raw(chunk);
  }
  /**
   * Writes a tag (field number and wire type).
   *
   * Equivalent to `uint32( (fieldNo << 3 | type) >>> 0 )`.
   *
   * Generated code should compute the tag ahead of time and call `uint32()`.
   */
  tag(fieldNo, type) {
    return this.uint32((fieldNo << 3 | type) >>> 0);
  }
  /**
   * Write a chunk of raw bytes.
   */
  raw(chunk) {
    return this.buf.length && (this.chunks.push(new Uint8Array(this.buf)), this.buf = []), this.chunks.push(chunk), this;
  }
  /**
   * Write a `uint32` value, an unsigned 32 bit varint.
   */
  uint32(value) {
    for (assertUInt32(value); value > 127; )
      this.buf.push(value & 127 | 128), value = value >>> 7;
    return this.buf.push(value), this;
  }
  /**
   * Write a `int32` value, a signed 32 bit varint.
   */
  int32(value) {
    return assertInt32(value), varint32write(value, this.buf), this;
  }
  /**
   * Write a `bool` value, a varint.
   */
  bool(value) {
    return this.buf.push(value ? 1 : 0), this;
  }
  /**
   * Write a `bytes` value, length-delimited arbitrary data.
   */
  bytes(value) {
    return this.uint32(value.byteLength), this.raw(value);
  }
  /**
   * Write a `string` value, length-delimited data converted to UTF-8 text.
   */
  string(value) {
    let chunk = this.encodeUtf8(value);
    return this.uint32(chunk.byteLength), this.raw(chunk);
  }
  /**
   * Write a `float` value, 32-bit floating point number.
   */
  float(value) {
    assertFloat32(value);
    let chunk = new Uint8Array(4);
    return new DataView(chunk.buffer).setFloat32(0, value, !0), this.raw(chunk);
  }
  /**
   * Write a `double` value, a 64-bit floating point number.
   */
  double(value) {
    let chunk = new Uint8Array(8);
    return new DataView(chunk.buffer).setFloat64(0, value, !0), this.raw(chunk);
  }
  /**
   * Write a `fixed32` value, an unsigned, fixed-length 32-bit integer.
   */
  fixed32(value) {
    assertUInt32(value);
    let chunk = new Uint8Array(4);
    return new DataView(chunk.buffer).setUint32(0, value, !0), this.raw(chunk);
  }
  /**
   * Write a `sfixed32` value, a signed, fixed-length 32-bit integer.
   */
  sfixed32(value) {
    assertInt32(value);
    let chunk = new Uint8Array(4);
    return new DataView(chunk.buffer).setInt32(0, value, !0), this.raw(chunk);
  }
  /**
   * Write a `sint32` value, a signed, zigzag-encoded 32-bit varint.
   */
  sint32(value) {
    return assertInt32(value), value = (value << 1 ^ value >> 31) >>> 0, varint32write(value, this.buf), this;
  }
  /**
   * Write a `sfixed64` value, a signed, fixed-length 64-bit integer.
   */
  sfixed64(value) {
    let chunk = new Uint8Array(8), view = new DataView(chunk.buffer), tc = protoInt64.enc(value);
    return view.setInt32(0, tc.lo, !0), view.setInt32(4, tc.hi, !0), this.raw(chunk);
  }
  /**
   * Write a `fixed64` value, an unsigned, fixed-length 64 bit integer.
   */
  fixed64(value) {
    let chunk = new Uint8Array(8), view = new DataView(chunk.buffer), tc = protoInt64.uEnc(value);
    return view.setInt32(0, tc.lo, !0), view.setInt32(4, tc.hi, !0), this.raw(chunk);
  }
  /**
   * Write a `int64` value, a signed 64-bit varint.
   */
  int64(value) {
    let tc = protoInt64.enc(value);
    return varint64write(tc.lo, tc.hi, this.buf), this;
  }
  /**
   * Write a `sint64` value, a signed, zig-zag-encoded 64-bit varint.
   */
  sint64(value) {
    let tc = protoInt64.enc(value), sign = tc.hi >> 31, lo = tc.lo << 1 ^ sign, hi = (tc.hi << 1 | tc.lo >>> 31) ^ sign;
    return varint64write(lo, hi, this.buf), this;
  }
  /**
   * Write a `uint64` value, an unsigned 64-bit varint.
   */
  uint64(value) {
    let tc = protoInt64.uEnc(value);
    return varint64write(tc.lo, tc.hi, this.buf), this;
  }
}, BinaryReader = class {
  constructor(buf, decodeUtf8 = getTextEncoding().decodeUtf8) {
    this.decodeUtf8 = decodeUtf8, this.varint64 = varint64read, this.uint32 = varint32read, this.buf = buf, this.len = buf.length, this.pos = 0, this.view = new DataView(buf.buffer, buf.byteOffset, buf.byteLength);
  }
  /**
   * Reads a tag - field number and wire type. Tags are uint32 varints; values
   * that do not fit in uint32 are rejected.
   */
  tag() {
    let start = this.pos, tag = this.uint32(), bytesRead = this.pos - start;
    if (bytesRead > 5 || bytesRead == 5 && this.buf[this.pos - 1] > 15)
      throw new Error("illegal tag: varint overflows uint32");
    let fieldNo = tag >>> 3, wireType = tag & 7;
    if (fieldNo <= 0 || wireType > 5)
      throw new Error("illegal tag: field no " + fieldNo + " wire type " + wireType);
    return [fieldNo, wireType];
  }
  /**
   * Skip one element and return the skipped data.
   *
   * When skipping StartGroup, provide the tags field number to check for
   * matching field number in the EndGroup tag. Recursion into nested groups
   * is guarded by the `recursionLimit` argument: When the limit is reached,
   * this method throws.
   */
  skip(wireType, fieldNo, recursionLimit = 100) {
    let start = this.pos;
    switch (wireType) {
      case WireType.Varint:
        for (; this.buf[this.pos++] & 128; )
          ;
        break;
      // @ts-ignore TS7029: Fallthrough case in switch -- ignore instead of expect-error for compiler settings without noFallthroughCasesInSwitch: true
      case WireType.Bit64:
        this.pos += 4;
      case WireType.Bit32:
        this.pos += 4;
        break;
      case WireType.LengthDelimited:
        let len = this.uint32();
        this.pos += len;
        break;
      case WireType.StartGroup:
        if (recursionLimit <= 0)
          throw new Error("maximum recursion depth reached");
        for (; ; ) {
          let [fn, wt] = this.tag();
          if (wt === WireType.EndGroup) {
            if (fieldNo !== void 0 && fn !== fieldNo)
              throw new Error("invalid end group tag");
            break;
          }
          this.skip(wt, fn, recursionLimit - 1);
        }
        break;
      default:
        throw new Error("cant skip wire type " + wireType);
    }
    return this.assertBounds(), this.buf.subarray(start, this.pos);
  }
  /**
   * Throws error if position in byte array is out of range.
   */
  assertBounds() {
    if (this.pos > this.len)
      throw new RangeError("premature EOF");
  }
  /**
   * Read a `int32` field, a signed 32 bit varint.
   */
  int32() {
    return this.uint32() | 0;
  }
  /**
   * Read a `sint32` field, a signed, zigzag-encoded 32-bit varint.
   */
  sint32() {
    let zze = this.uint32();
    return zze >>> 1 ^ -(zze & 1);
  }
  /**
   * Read a `int64` field, a signed 64-bit varint.
   */
  int64() {
    return protoInt64.dec(...this.varint64());
  }
  /**
   * Read a `uint64` field, an unsigned 64-bit varint.
   */
  uint64() {
    return protoInt64.uDec(...this.varint64());
  }
  /**
   * Read a `sint64` field, a signed, zig-zag-encoded 64-bit varint.
   */
  sint64() {
    let [lo, hi] = this.varint64(), s3 = -(lo & 1);
    return lo = (lo >>> 1 | (hi & 1) << 31) ^ s3, hi = hi >>> 1 ^ s3, protoInt64.dec(lo, hi);
  }
  /**
   * Read a `bool` field, a variant.
   */
  bool() {
    let [lo, hi] = this.varint64();
    return lo !== 0 || hi !== 0;
  }
  /**
   * Read a `fixed32` field, an unsigned, fixed-length 32-bit integer.
   */
  fixed32() {
    return this.view.getUint32((this.pos += 4) - 4, !0);
  }
  /**
   * Read a `sfixed32` field, a signed, fixed-length 32-bit integer.
   */
  sfixed32() {
    return this.view.getInt32((this.pos += 4) - 4, !0);
  }
  /**
   * Read a `fixed64` field, an unsigned, fixed-length 64 bit integer.
   */
  fixed64() {
    return protoInt64.uDec(this.sfixed32(), this.sfixed32());
  }
  /**
   * Read a `fixed64` field, a signed, fixed-length 64-bit integer.
   */
  sfixed64() {
    return protoInt64.dec(this.sfixed32(), this.sfixed32());
  }
  /**
   * Read a `float` field, 32-bit floating point number.
   */
  float() {
    return this.view.getFloat32((this.pos += 4) - 4, !0);
  }
  /**
   * Read a `double` field, a 64-bit floating point number.
   */
  double() {
    return this.view.getFloat64((this.pos += 8) - 8, !0);
  }
  /**
   * Read a `bytes` field, length-delimited arbitrary data.
   */
  bytes() {
    let len = this.uint32(), start = this.pos;
    return this.pos += len, this.assertBounds(), this.buf.subarray(start, start + len);
  }
  /**
   * Read a `string` field, length-delimited data converted to UTF-8 text. If
   * `strict` is true, throw on invalid UTF-8 instead of substituting U+FFFD.
   */
  string(strict) {
    return this.decodeUtf8(this.bytes(), strict);
  }
};
function assertInt32(arg) {
  if (typeof arg == "string")
    arg = Number(arg);
  else if (typeof arg != "number")
    throw new Error("invalid int32: " + typeof arg);
  if (!Number.isInteger(arg) || arg > INT32_MAX || arg < INT32_MIN)
    throw new Error("invalid int32: " + arg);
}
function assertUInt32(arg) {
  if (typeof arg == "string")
    arg = Number(arg);
  else if (typeof arg != "number")
    throw new Error("invalid uint32: " + typeof arg);
  if (!Number.isInteger(arg) || arg > UINT32_MAX || arg < 0)
    throw new Error("invalid uint32: " + arg);
}
function assertFloat32(arg) {
  if (typeof arg == "string") {
    let o4 = arg;
    if (arg = Number(arg), Number.isNaN(arg) && o4 !== "NaN")
      throw new Error("invalid float32: " + o4);
  } else if (typeof arg != "number")
    throw new Error("invalid float32: " + typeof arg);
  if (Number.isFinite(arg) && (arg > FLOAT32_MAX || arg < FLOAT32_MIN))
    throw new Error("invalid float32: " + arg);
}

// node_modules/@bufbuild/protobuf/dist/esm/reflect/reflect-check.js
function checkField(field, value) {
  let check = field.fieldKind == "list" ? isReflectList(value, field) : field.fieldKind == "map" ? isReflectMap(value, field) : checkSingular(field, value);
  if (check === !0)
    return;
  let reason;
  switch (field.fieldKind) {
    case "list":
      reason = `expected ${formatReflectList(field)}, got ${formatVal(value)}`;
      break;
    case "map":
      reason = `expected ${formatReflectMap(field)}, got ${formatVal(value)}`;
      break;
    default:
      reason = reasonSingular(field, value, check);
  }
  return new FieldError(field, reason);
}
function checkListItem(field, index, value) {
  let check = checkSingular(field, value);
  if (check !== !0)
    return new FieldError(field, `list item #${index + 1}: ${reasonSingular(field, value, check)}`);
}
function checkMapEntry(field, key, value) {
  let checkKey = checkScalarValue(key, field.mapKey);
  if (checkKey !== !0)
    return new FieldError(field, `invalid map key: ${reasonSingular({ scalar: field.mapKey }, key, checkKey)}`);
  let checkVal = checkSingular(field, value);
  if (checkVal !== !0)
    return new FieldError(field, `map entry ${formatVal(key)}: ${reasonSingular(field, value, checkVal)}`);
}
function checkSingular(field, value) {
  return field.scalar !== void 0 ? checkScalarValue(value, field.scalar) : field.enum !== void 0 ? field.enum.open ? checkScalarValue(value, ScalarType.INT32) : field.enum.values.some((v3) => v3.number === value) : isReflectMessage(value, field.message);
}
function checkScalarValue(value, scalar) {
  switch (scalar) {
    case ScalarType.DOUBLE:
      return typeof value == "number";
    case ScalarType.FLOAT:
      return typeof value != "number" ? !1 : Number.isNaN(value) || !Number.isFinite(value) ? !0 : value > FLOAT32_MAX || value < FLOAT32_MIN ? `${value.toFixed()} out of range` : !0;
    case ScalarType.INT32:
    case ScalarType.SFIXED32:
    case ScalarType.SINT32:
      return typeof value != "number" || !Number.isInteger(value) ? !1 : value > INT32_MAX || value < INT32_MIN ? `${value.toFixed()} out of range` : !0;
    case ScalarType.FIXED32:
    case ScalarType.UINT32:
      return typeof value != "number" || !Number.isInteger(value) ? !1 : value > UINT32_MAX || value < 0 ? `${value.toFixed()} out of range` : !0;
    case ScalarType.BOOL:
      return typeof value == "boolean";
    case ScalarType.STRING:
      return typeof value != "string" ? !1 : getTextEncoding().checkUtf8(value) || "invalid UTF8";
    case ScalarType.BYTES:
      return value instanceof Uint8Array;
    case ScalarType.INT64:
    case ScalarType.SFIXED64:
    case ScalarType.SINT64:
      if (typeof value == "bigint" || typeof value == "number" || typeof value == "string" && value.length > 0)
        try {
          return protoInt64.parse(value), !0;
        } catch {
          return `${value} out of range`;
        }
      return !1;
    case ScalarType.FIXED64:
    case ScalarType.UINT64:
      if (typeof value == "bigint" || typeof value == "number" || typeof value == "string" && value.length > 0)
        try {
          return protoInt64.uParse(value), !0;
        } catch {
          return `${value} out of range`;
        }
      return !1;
  }
}
function reasonSingular(field, val, details) {
  return details = typeof details == "string" ? `: ${details}` : `, got ${formatVal(val)}`, field.scalar !== void 0 ? `expected ${scalarTypeDescription(field.scalar)}` + details : field.enum !== void 0 ? `expected ${field.enum.toString()}` + details : `expected ${formatReflectMessage(field.message)}` + details;
}
function formatVal(val) {
  switch (typeof val) {
    case "object":
      return val === null ? "null" : val instanceof Uint8Array ? `Uint8Array(${val.length})` : Array.isArray(val) ? `Array(${val.length})` : isReflectList(val) ? formatReflectList(val.field()) : isReflectMap(val) ? formatReflectMap(val.field()) : isReflectMessage(val) ? formatReflectMessage(val.desc) : isMessage(val) ? `message ${val.$typeName}` : "object";
    case "string":
      return val.length > 30 ? "string" : `"${val.split('"').join('\\"')}"`;
    case "boolean":
      return String(val);
    case "number":
      return String(val);
    case "bigint":
      return String(val) + "n";
    default:
      return typeof val;
  }
}
function formatReflectMessage(desc) {
  return `ReflectMessage (${desc.typeName})`;
}
function formatReflectList(field) {
  switch (field.listKind) {
    case "message":
      return `ReflectList (${field.message.toString()})`;
    case "enum":
      return `ReflectList (${field.enum.toString()})`;
    case "scalar":
      return `ReflectList (${ScalarType[field.scalar]})`;
  }
}
function formatReflectMap(field) {
  switch (field.mapKind) {
    case "message":
      return `ReflectMap (${ScalarType[field.mapKey]}, ${field.message.toString()})`;
    case "enum":
      return `ReflectMap (${ScalarType[field.mapKey]}, ${field.enum.toString()})`;
    case "scalar":
      return `ReflectMap (${ScalarType[field.mapKey]}, ${ScalarType[field.scalar]})`;
  }
}
function scalarTypeDescription(scalar) {
  switch (scalar) {
    case ScalarType.STRING:
      return "string";
    case ScalarType.BOOL:
      return "boolean";
    case ScalarType.INT64:
    case ScalarType.SINT64:
    case ScalarType.SFIXED64:
      return "bigint (int64)";
    case ScalarType.UINT64:
    case ScalarType.FIXED64:
      return "bigint (uint64)";
    case ScalarType.BYTES:
      return "Uint8Array";
    case ScalarType.DOUBLE:
      return "number (float64)";
    case ScalarType.FLOAT:
      return "number (float32)";
    case ScalarType.FIXED32:
    case ScalarType.UINT32:
      return "number (uint32)";
    case ScalarType.INT32:
    case ScalarType.SFIXED32:
    case ScalarType.SINT32:
      return "number (int32)";
  }
}

// node_modules/@bufbuild/protobuf/dist/esm/reflect/reflect.js
var NULL_VALUE = 0;
function reflect(messageDesc2, message, check = !0) {
  return new ReflectMessageImpl(messageDesc2, message, check);
}
var messageSortedFields = /* @__PURE__ */ new WeakMap(), ReflectMessageImpl = class {
  get sortedFields() {
    let cached = messageSortedFields.get(this.desc);
    if (cached)
      return cached;
    let sortedFields = this.desc.fields.concat().sort((a4, b) => a4.number - b.number);
    return messageSortedFields.set(this.desc, sortedFields), sortedFields;
  }
  constructor(messageDesc2, message, check = !0) {
    this.lists = /* @__PURE__ */ new Map(), this.maps = /* @__PURE__ */ new Map(), this.check = check, this.desc = messageDesc2, this.message = this[unsafeLocal] = message ?? create(messageDesc2), this.fields = messageDesc2.fields, this.oneofs = messageDesc2.oneofs, this.members = messageDesc2.members;
  }
  findNumber(number) {
    return this._fieldsByNumber || (this._fieldsByNumber = new Map(this.desc.fields.map((f4) => [f4.number, f4]))), this._fieldsByNumber.get(number);
  }
  oneofCase(oneof) {
    return assertOwn(this.message, oneof), unsafeOneofCase(this.message, oneof);
  }
  isSet(field) {
    return assertOwn(this.message, field), unsafeIsSet(this.message, field);
  }
  clear(field) {
    assertOwn(this.message, field), unsafeClear(this.message, field);
  }
  get(field) {
    assertOwn(this.message, field);
    let value = unsafeGet(this.message, field);
    switch (field.fieldKind) {
      case "list":
        let list2 = this.lists.get(field);
        return (!list2 || list2[unsafeLocal] !== value) && this.lists.set(
          field,
          // biome-ignore lint/suspicious/noAssignInExpressions: no
          list2 = new ReflectListImpl(field, value, this.check)
        ), list2;
      case "map":
        let map = this.maps.get(field);
        return (!map || map[unsafeLocal] !== value) && this.maps.set(
          field,
          // biome-ignore lint/suspicious/noAssignInExpressions: no
          map = new ReflectMapImpl(field, value, this.check)
        ), map;
      case "message":
        return messageToReflect(field, value, this.check);
      case "scalar":
        return value === void 0 ? scalarZeroValue(field.scalar, !1) : longToReflect(field, value);
      case "enum":
        return value ?? field.enum.values[0].number;
    }
  }
  set(field, value) {
    if (assertOwn(this.message, field), this.check) {
      let err = checkField(field, value);
      if (err)
        throw err;
    }
    let local;
    field.fieldKind == "message" ? local = messageToLocal(field, value) : isReflectMap(value) || isReflectList(value) ? local = value[unsafeLocal] : local = longToLocal(field, value), unsafeSet(this.message, field, local);
  }
  getUnknown() {
    return this.message.$unknown;
  }
  setUnknown(value) {
    this.message.$unknown = value;
  }
};
function assertOwn(owner, member) {
  if (member.parent.typeName !== owner.$typeName)
    throw new FieldError(member, `cannot use ${member.toString()} with message ${owner.$typeName}`, "ForeignFieldError");
}
var ReflectListImpl = class {
  field() {
    return this._field;
  }
  get size() {
    return this._arr.length;
  }
  constructor(field, unsafeInput, check) {
    this._field = field, this._arr = this[unsafeLocal] = unsafeInput, this.check = check;
  }
  get(index) {
    let item = this._arr[index];
    return item === void 0 ? void 0 : listItemToReflect(this._field, item, this.check);
  }
  set(index, item) {
    if (index < 0 || index >= this._arr.length)
      throw new FieldError(this._field, `list item #${index + 1}: out of range`);
    if (this.check) {
      let err = checkListItem(this._field, index, item);
      if (err)
        throw err;
    }
    this._arr[index] = listItemToLocal(this._field, item);
  }
  add(item) {
    if (this.check) {
      let err = checkListItem(this._field, this._arr.length, item);
      if (err)
        throw err;
    }
    this._arr.push(listItemToLocal(this._field, item));
  }
  clear() {
    this._arr.splice(0, this._arr.length);
  }
  [Symbol.iterator]() {
    return this.values();
  }
  keys() {
    return this._arr.keys();
  }
  *values() {
    for (let item of this._arr)
      yield listItemToReflect(this._field, item, this.check);
  }
  *entries() {
    for (let i3 = 0; i3 < this._arr.length; i3++)
      yield [i3, listItemToReflect(this._field, this._arr[i3], this.check)];
  }
};
var ReflectMapImpl = class {
  constructor(field, unsafeInput, check = !0) {
    this.obj = this[unsafeLocal] = unsafeInput ?? {}, this.check = check, this._field = field;
  }
  field() {
    return this._field;
  }
  set(key, value) {
    if (this.check) {
      let err = checkMapEntry(this._field, key, value);
      if (err)
        throw err;
    }
    return this.obj[mapKeyToLocal(key)] = mapValueToLocal(this._field, value), this;
  }
  delete(key) {
    let k2 = mapKeyToLocal(key), has = Object.prototype.hasOwnProperty.call(this.obj, k2);
    return has && delete this.obj[k2], has;
  }
  clear() {
    for (let key of Object.keys(this.obj))
      delete this.obj[key];
  }
  get(key) {
    let val = this.obj[mapKeyToLocal(key)];
    return val !== void 0 && (val = mapValueToReflect(this._field, val, this.check)), val;
  }
  has(key) {
    return Object.prototype.hasOwnProperty.call(this.obj, mapKeyToLocal(key));
  }
  *keys() {
    for (let objKey of Object.keys(this.obj))
      yield mapKeyToReflect(objKey, this._field.mapKey);
  }
  *entries() {
    for (let objEntry of Object.entries(this.obj))
      yield [
        mapKeyToReflect(objEntry[0], this._field.mapKey),
        mapValueToReflect(this._field, objEntry[1], this.check)
      ];
  }
  [Symbol.iterator]() {
    return this.entries();
  }
  get size() {
    return Object.keys(this.obj).length;
  }
  *values() {
    for (let val of Object.values(this.obj))
      yield mapValueToReflect(this._field, val, this.check);
  }
  forEach(callbackfn, thisArg) {
    for (let mapEntry of this.entries())
      callbackfn.call(thisArg, mapEntry[1], mapEntry[0], this);
  }
};
function messageToLocal(field, value) {
  return isReflectMessage(value) ? isWrapper(value.message) && !field.oneof && field.fieldKind == "message" ? value.message.value : value.desc.typeName == "google.protobuf.Struct" && field.parent.typeName != "google.protobuf.Value" ? wktStructToLocal(value.message) : value.message : value;
}
function messageToReflect(field, value, check) {
  return value !== void 0 && (isWrapperDesc(field.message) && !field.oneof && field.fieldKind == "message" ? value = {
    $typeName: field.message.typeName,
    value: longToReflect(field.message.fields[0], value)
  } : field.message.typeName == "google.protobuf.Struct" && field.parent.typeName != "google.protobuf.Value" && isObject(value) && (value = wktStructToReflect(value))), new ReflectMessageImpl(field.message, value, check);
}
function listItemToLocal(field, value) {
  return field.listKind == "message" ? messageToLocal(field, value) : longToLocal(field, value);
}
function listItemToReflect(field, value, check) {
  return field.listKind == "message" ? messageToReflect(field, value, check) : longToReflect(field, value);
}
function mapValueToLocal(field, value) {
  return field.mapKind == "message" ? messageToLocal(field, value) : longToLocal(field, value);
}
function mapValueToReflect(field, value, check) {
  return field.mapKind == "message" ? messageToReflect(field, value, check) : value;
}
function mapKeyToLocal(key) {
  return typeof key == "string" || typeof key == "number" ? key : String(key);
}
function mapKeyToReflect(key, type) {
  switch (type) {
    case ScalarType.STRING:
      return key;
    case ScalarType.INT32:
    case ScalarType.FIXED32:
    case ScalarType.UINT32:
    case ScalarType.SFIXED32:
    case ScalarType.SINT32: {
      let n2 = Number.parseInt(key);
      if (Number.isFinite(n2))
        return n2;
      break;
    }
    case ScalarType.BOOL:
      switch (key) {
        case "true":
          return !0;
        case "false":
          return !1;
      }
      break;
    case ScalarType.UINT64:
    case ScalarType.FIXED64:
      try {
        return protoInt64.uParse(key);
      } catch {
      }
      break;
    default:
      try {
        return protoInt64.parse(key);
      } catch {
      }
      break;
  }
  return key;
}
function longToReflect(field, value) {
  switch (field.scalar) {
    case ScalarType.INT64:
    case ScalarType.SFIXED64:
    case ScalarType.SINT64:
      "longAsString" in field && field.longAsString && typeof value == "string" && (value = protoInt64.parse(value));
      break;
    case ScalarType.FIXED64:
    case ScalarType.UINT64:
      "longAsString" in field && field.longAsString && typeof value == "string" && (value = protoInt64.uParse(value));
      break;
  }
  return value;
}
function longToLocal(field, value) {
  switch (field.scalar) {
    case ScalarType.INT64:
    case ScalarType.SFIXED64:
    case ScalarType.SINT64:
      "longAsString" in field && field.longAsString ? value = String(value) : (typeof value == "string" || typeof value == "number") && (value = protoInt64.parse(value));
      break;
    case ScalarType.FIXED64:
    case ScalarType.UINT64:
      "longAsString" in field && field.longAsString ? value = String(value) : (typeof value == "string" || typeof value == "number") && (value = protoInt64.uParse(value));
      break;
  }
  return value;
}
function wktStructToReflect(json) {
  let struct = {
    $typeName: "google.protobuf.Struct",
    fields: {}
  };
  if (isObject(json))
    for (let [k2, v3] of Object.entries(json))
      struct.fields[k2] = wktValueToReflect(v3);
  return struct;
}
function wktStructToLocal(val) {
  let json = {};
  for (let [k2, v3] of Object.entries(val.fields))
    json[k2] = wktValueToLocal(v3);
  return json;
}
function wktValueToLocal(val) {
  switch (val.kind.case) {
    case "structValue":
      return wktStructToLocal(val.kind.value);
    case "listValue":
      return val.kind.value.values.map(wktValueToLocal);
    case "nullValue":
    case void 0:
      return null;
    default:
      return val.kind.value;
  }
}
function wktValueToReflect(json) {
  let value = {
    $typeName: "google.protobuf.Value",
    kind: { case: void 0 }
  };
  switch (typeof json) {
    case "number":
      value.kind = { case: "numberValue", value: json };
      break;
    case "string":
      value.kind = { case: "stringValue", value: json };
      break;
    case "boolean":
      value.kind = { case: "boolValue", value: json };
      break;
    case "object":
      if (json === null)
        value.kind = { case: "nullValue", value: NULL_VALUE };
      else if (Array.isArray(json)) {
        let listValue = {
          $typeName: "google.protobuf.ListValue",
          values: []
        };
        if (Array.isArray(json))
          for (let e3 of json)
            listValue.values.push(wktValueToReflect(e3));
        value.kind = {
          case: "listValue",
          value: listValue
        };
      } else
        value.kind = {
          case: "structValue",
          value: wktStructToReflect(json)
        };
      break;
  }
  return value;
}

// node_modules/@bufbuild/protobuf/dist/esm/wire/base64-encoding.js
function base64Decode(base64Str) {
  let table = getDecodeTable(), es = base64Str.length * 3 / 4;
  base64Str[base64Str.length - 2] == "=" ? es -= 2 : base64Str[base64Str.length - 1] == "=" && (es -= 1);
  let bytes2 = new Uint8Array(es), bytePos = 0, groupPos = 0, b, p3 = 0;
  for (let i3 = 0; i3 < base64Str.length; i3++) {
    if (b = table[base64Str.charCodeAt(i3)], b === void 0)
      switch (base64Str[i3]) {
        // @ts-ignore TS7029: Fallthrough case in switch -- ignore instead of expect-error for compiler settings without noFallthroughCasesInSwitch: true
        case "=":
          groupPos = 0;
        // reset state when padding found
        case `
`:
        case "\r":
        case "	":
        case " ":
          continue;
        // skip white-space, and padding
        default:
          throw Error("invalid base64 string");
      }
    switch (groupPos) {
      case 0:
        p3 = b, groupPos = 1;
        break;
      case 1:
        bytes2[bytePos++] = p3 << 2 | (b & 48) >> 4, p3 = b, groupPos = 2;
        break;
      case 2:
        bytes2[bytePos++] = (p3 & 15) << 4 | (b & 60) >> 2, p3 = b, groupPos = 3;
        break;
      case 3:
        bytes2[bytePos++] = (p3 & 3) << 6 | b, groupPos = 0;
        break;
    }
  }
  if (groupPos == 1)
    throw Error("invalid base64 string");
  return bytes2.subarray(0, bytePos);
}
function base64Encode(bytes2, encoding = "std") {
  let table = getEncodeTable(encoding), pad = encoding == "std", base64 = "", groupPos = 0, b, p3 = 0;
  for (let i3 = 0; i3 < bytes2.length; i3++)
    switch (b = bytes2[i3], groupPos) {
      case 0:
        base64 += table[b >> 2], p3 = (b & 3) << 4, groupPos = 1;
        break;
      case 1:
        base64 += table[p3 | b >> 4], p3 = (b & 15) << 2, groupPos = 2;
        break;
      case 2:
        base64 += table[p3 | b >> 6], base64 += table[b & 63], groupPos = 0;
        break;
    }
  return groupPos && (base64 += table[p3], pad && (base64 += "=", groupPos == 1 && (base64 += "="))), base64;
}
var encodeTableStd, encodeTableUrl, decodeTable;
function getEncodeTable(encoding) {
  return encodeTableStd || (encodeTableStd = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/".split(""), encodeTableUrl = encodeTableStd.slice(0, -2).concat("-", "_")), encoding == "url" ? (
    // biome-ignore lint/style/noNonNullAssertion: TS fails to narrow down
    encodeTableUrl
  ) : encodeTableStd;
}
function getDecodeTable() {
  if (!decodeTable) {
    decodeTable = [];
    let encodeTable = getEncodeTable("std");
    for (let i3 = 0; i3 < encodeTable.length; i3++)
      decodeTable[encodeTable[i3].charCodeAt(0)] = i3;
    decodeTable[45] = encodeTable.indexOf("+"), decodeTable[95] = encodeTable.indexOf("/");
  }
  return decodeTable;
}

// node_modules/@bufbuild/protobuf/dist/esm/reflect/names.js
function protoCamelCase(snakeCase) {
  let capNext = !1, b = [];
  for (let i3 = 0; i3 < snakeCase.length; i3++) {
    let c3 = snakeCase.charAt(i3);
    switch (c3) {
      case "_":
        capNext = !0;
        break;
      case "0":
      case "1":
      case "2":
      case "3":
      case "4":
      case "5":
      case "6":
      case "7":
      case "8":
      case "9":
        b.push(c3), capNext = !1;
        break;
      default:
        capNext && (capNext = !1, c3 = c3.toUpperCase()), b.push(c3);
        break;
    }
  }
  return b.join("");
}
function protoSnakeCase(lowerCamelCase) {
  return lowerCamelCase.replace(/[A-Z]/g, (letter) => "_" + letter.toLowerCase());
}
var reservedObjectProperties = /* @__PURE__ */ new Set([
  // names reserved by JavaScript
  "constructor",
  "toString",
  "toJSON",
  "valueOf"
]);
function safeObjectProperty(name) {
  return reservedObjectProperties.has(name) ? name + "$" : name;
}

// node_modules/@bufbuild/protobuf/dist/esm/codegenv2/restore-json-names.js
function restoreJsonNames(message) {
  for (let f4 of message.field)
    unsafeIsSetExplicit(f4, "jsonName") || (f4.jsonName = protoCamelCase(f4.name));
  message.nestedType.forEach(restoreJsonNames);
}

// node_modules/@bufbuild/protobuf/dist/esm/wire/text-format.js
function parseTextFormatEnumValue(descEnum, value) {
  let enumValue = descEnum.values.find((v3) => v3.name === value);
  if (!enumValue)
    throw new Error(`cannot parse ${descEnum} default value: ${value}`);
  return enumValue.number;
}
function parseTextFormatScalarValue(type, value) {
  switch (type) {
    case ScalarType.STRING:
      return value;
    case ScalarType.BYTES: {
      let u3 = unescapeBytesDefaultValue(value);
      if (u3 === !1)
        throw new Error(`cannot parse ${ScalarType[type]} default value: ${value}`);
      return u3;
    }
    case ScalarType.INT64:
    case ScalarType.SFIXED64:
    case ScalarType.SINT64:
      return protoInt64.parse(value);
    case ScalarType.UINT64:
    case ScalarType.FIXED64:
      return protoInt64.uParse(value);
    case ScalarType.DOUBLE:
    case ScalarType.FLOAT:
      switch (value) {
        case "inf":
          return Number.POSITIVE_INFINITY;
        case "-inf":
          return Number.NEGATIVE_INFINITY;
        case "nan":
          return Number.NaN;
        default:
          return parseFloat(value);
      }
    case ScalarType.BOOL:
      return value === "true";
    case ScalarType.INT32:
    case ScalarType.UINT32:
    case ScalarType.SINT32:
    case ScalarType.FIXED32:
    case ScalarType.SFIXED32:
      return parseInt(value, 10);
  }
}
function unescapeBytesDefaultValue(str) {
  let b = [], input = {
    tail: str,
    c: "",
    next() {
      return this.tail.length == 0 ? !1 : (this.c = this.tail[0], this.tail = this.tail.substring(1), !0);
    },
    take(n2) {
      if (this.tail.length >= n2) {
        let r3 = this.tail.substring(0, n2);
        return this.tail = this.tail.substring(n2), r3;
      }
      return !1;
    }
  };
  for (; input.next(); )
    switch (input.c) {
      case "\\":
        if (input.next())
          switch (input.c) {
            case "\\":
              b.push(input.c.charCodeAt(0));
              break;
            case "b":
              b.push(8);
              break;
            case "f":
              b.push(12);
              break;
            case "n":
              b.push(10);
              break;
            case "r":
              b.push(13);
              break;
            case "t":
              b.push(9);
              break;
            case "v":
              b.push(11);
              break;
            case "0":
            case "1":
            case "2":
            case "3":
            case "4":
            case "5":
            case "6":
            case "7": {
              let s3 = input.c, t3 = input.take(2);
              if (t3 === !1)
                return !1;
              let n2 = parseInt(s3 + t3, 8);
              if (Number.isNaN(n2))
                return !1;
              b.push(n2);
              break;
            }
            case "x": {
              let s3 = input.c, t3 = input.take(2);
              if (t3 === !1)
                return !1;
              let n2 = parseInt(s3 + t3, 16);
              if (Number.isNaN(n2))
                return !1;
              b.push(n2);
              break;
            }
            case "u": {
              let s3 = input.c, t3 = input.take(4);
              if (t3 === !1)
                return !1;
              let n2 = parseInt(s3 + t3, 16);
              if (Number.isNaN(n2))
                return !1;
              let chunk = new Uint8Array(4);
              new DataView(chunk.buffer).setInt32(0, n2, !0), b.push(chunk[0], chunk[1], chunk[2], chunk[3]);
              break;
            }
            case "U": {
              let s3 = input.c, t3 = input.take(8);
              if (t3 === !1)
                return !1;
              let tc = protoInt64.uEnc(s3 + t3), chunk = new Uint8Array(8), view = new DataView(chunk.buffer);
              view.setInt32(0, tc.lo, !0), view.setInt32(4, tc.hi, !0), b.push(chunk[0], chunk[1], chunk[2], chunk[3], chunk[4], chunk[5], chunk[6], chunk[7]);
              break;
            }
          }
        break;
      default:
        b.push(input.c.charCodeAt(0));
    }
  return new Uint8Array(b);
}

// node_modules/@bufbuild/protobuf/dist/esm/reflect/nested-types.js
function* nestedTypes(desc) {
  switch (desc.kind) {
    case "file":
      for (let message of desc.messages)
        yield message, yield* nestedTypes(message);
      yield* desc.enums, yield* desc.services, yield* desc.extensions;
      break;
    case "message":
      for (let message of desc.nestedMessages)
        yield message, yield* nestedTypes(message);
      yield* desc.nestedEnums, yield* desc.nestedExtensions;
      break;
  }
}

// node_modules/@bufbuild/protobuf/dist/esm/registry.js
function createFileRegistry(...args) {
  let registry = createBaseRegistry();
  if (!args.length)
    return registry;
  if ("$typeName" in args[0] && args[0].$typeName == "google.protobuf.FileDescriptorSet") {
    for (let file of args[0].file)
      addFile(file, registry);
    return registry;
  }
  if ("$typeName" in args[0]) {
    let recurseDeps = function(file) {
      let deps = [];
      for (let protoFileName of file.dependency) {
        if (registry.getFile(protoFileName) != null || seen.has(protoFileName))
          continue;
        let dep = resolve(protoFileName);
        if (!dep)
          throw new Error(`Unable to resolve ${protoFileName}, imported by ${file.name}`);
        "kind" in dep ? registry.addFile(dep, !1, !0) : (seen.add(dep.name), deps.push(dep));
      }
      return deps.concat(...deps.map(recurseDeps));
    }, input = args[0], resolve = args[1], seen = /* @__PURE__ */ new Set();
    for (let file of [input, ...recurseDeps(input)].reverse())
      addFile(file, registry);
  } else
    for (let fileReg of args)
      for (let file of fileReg.files)
        registry.addFile(file);
  return registry;
}
function createBaseRegistry() {
  let types = /* @__PURE__ */ new Map(), extendees = /* @__PURE__ */ new Map(), files = /* @__PURE__ */ new Map();
  return {
    kind: "registry",
    types,
    extendees,
    [Symbol.iterator]() {
      return types.values();
    },
    get files() {
      return files.values();
    },
    addFile(file, skipTypes, withDeps) {
      if (files.set(file.proto.name, file), !skipTypes)
        for (let type of nestedTypes(file))
          this.add(type);
      if (withDeps)
        for (let f4 of file.dependencies)
          this.addFile(f4, skipTypes, withDeps);
    },
    add(desc) {
      if (desc.kind == "extension") {
        let numberToExt = extendees.get(desc.extendee.typeName);
        numberToExt || extendees.set(
          desc.extendee.typeName,
          // biome-ignore lint/suspicious/noAssignInExpressions: no
          numberToExt = /* @__PURE__ */ new Map()
        ), numberToExt.set(desc.number, desc);
      }
      types.set(desc.typeName, desc);
    },
    get(typeName2) {
      return types.get(typeName2);
    },
    getFile(fileName) {
      return files.get(fileName);
    },
    getMessage(typeName2) {
      let t3 = types.get(typeName2);
      return t3?.kind == "message" ? t3 : void 0;
    },
    getEnum(typeName2) {
      let t3 = types.get(typeName2);
      return t3?.kind == "enum" ? t3 : void 0;
    },
    getExtension(typeName2) {
      let t3 = types.get(typeName2);
      return t3?.kind == "extension" ? t3 : void 0;
    },
    getExtensionFor(extendee, no) {
      var _a;
      return (_a = extendees.get(extendee.typeName)) === null || _a === void 0 ? void 0 : _a.get(no);
    },
    getService(typeName2) {
      let t3 = types.get(typeName2);
      return t3?.kind == "service" ? t3 : void 0;
    }
  };
}
var EDITION_PROTO22 = 998, EDITION_PROTO32 = 999, EDITION_UNSTABLE = 9999, TYPE_STRING = 9, TYPE_GROUP = 10, TYPE_MESSAGE = 11, TYPE_BYTES = 12, TYPE_ENUM = 14, LABEL_REPEATED = 3, LABEL_REQUIRED = 2, JS_STRING = 1, IDEMPOTENCY_UNKNOWN = 0, EXPLICIT = 1, IMPLICIT3 = 2, LEGACY_REQUIRED = 3, PACKED = 1, DELIMITED = 2, OPEN = 1, VERIFY = 2;
var maximumEdition = 1001, featureDefaults = {
  // EDITION_PROTO2
  998: {
    fieldPresence: 1,
    // EXPLICIT,
    enumType: 2,
    // CLOSED,
    repeatedFieldEncoding: 2,
    // EXPANDED,
    utf8Validation: 3,
    // NONE,
    messageEncoding: 1,
    // LENGTH_PREFIXED,
    jsonFormat: 2,
    // LEGACY_BEST_EFFORT,
    enforceNamingStyle: 2,
    // STYLE_LEGACY,
    defaultSymbolVisibility: 1
    // EXPORT_ALL,
  },
  // EDITION_PROTO3
  999: {
    fieldPresence: 2,
    // IMPLICIT,
    enumType: 1,
    // OPEN,
    repeatedFieldEncoding: 1,
    // PACKED,
    utf8Validation: 2,
    // VERIFY,
    messageEncoding: 1,
    // LENGTH_PREFIXED,
    jsonFormat: 1,
    // ALLOW,
    enforceNamingStyle: 2,
    // STYLE_LEGACY,
    defaultSymbolVisibility: 1
    // EXPORT_ALL,
  },
  // EDITION_2023
  1e3: {
    fieldPresence: 1,
    // EXPLICIT,
    enumType: 1,
    // OPEN,
    repeatedFieldEncoding: 1,
    // PACKED,
    utf8Validation: 2,
    // VERIFY,
    messageEncoding: 1,
    // LENGTH_PREFIXED,
    jsonFormat: 1,
    // ALLOW,
    enforceNamingStyle: 2,
    // STYLE_LEGACY,
    defaultSymbolVisibility: 1
    // EXPORT_ALL,
  },
  // EDITION_2024
  1001: {
    fieldPresence: 1,
    // EXPLICIT,
    enumType: 1,
    // OPEN,
    repeatedFieldEncoding: 1,
    // PACKED,
    utf8Validation: 2,
    // VERIFY,
    messageEncoding: 1,
    // LENGTH_PREFIXED,
    jsonFormat: 1,
    // ALLOW,
    enforceNamingStyle: 1,
    // STYLE2024,
    defaultSymbolVisibility: 2
    // EXPORT_TOP_LEVEL,
  }
};
function addFile(proto, reg) {
  var _a, _b;
  let file = {
    kind: "file",
    proto,
    deprecated: (_b = (_a = proto.options) === null || _a === void 0 ? void 0 : _a.deprecated) !== null && _b !== void 0 ? _b : !1,
    edition: getFileEdition(proto),
    name: proto.name.replace(/\.proto$/, ""),
    dependencies: findFileDependencies(proto, reg),
    enums: [],
    messages: [],
    extensions: [],
    services: [],
    toString() {
      return `file ${proto.name}`;
    }
  }, mapEntriesStore = /* @__PURE__ */ new Map(), mapEntries = {
    get(typeName2) {
      return mapEntriesStore.get(typeName2);
    },
    add(desc) {
      var _a2;
      assert(((_a2 = desc.proto.options) === null || _a2 === void 0 ? void 0 : _a2.mapEntry) === !0), mapEntriesStore.set(desc.typeName, desc);
    }
  };
  for (let enumProto of proto.enumType)
    addEnum(enumProto, file, void 0, reg);
  for (let messageProto of proto.messageType)
    addMessage(messageProto, file, void 0, reg, mapEntries);
  for (let serviceProto of proto.service)
    addService(serviceProto, file, reg);
  addExtensions(file, reg);
  for (let mapEntry of mapEntriesStore.values())
    addFields(mapEntry, reg, mapEntries);
  for (let message of file.messages)
    addFields(message, reg, mapEntries), addExtensions(message, reg);
  reg.addFile(file, !0);
}
function addExtensions(desc, reg) {
  switch (desc.kind) {
    case "file":
      for (let proto of desc.proto.extension) {
        let ext = newField(proto, desc, reg);
        desc.extensions.push(ext), reg.add(ext);
      }
      break;
    case "message":
      for (let proto of desc.proto.extension) {
        let ext = newField(proto, desc, reg);
        desc.nestedExtensions.push(ext), reg.add(ext);
      }
      for (let message of desc.nestedMessages)
        addExtensions(message, reg);
      break;
  }
}
function addFields(message, reg, mapEntries) {
  let allOneofs = message.proto.oneofDecl.map((proto) => newOneof(proto, message)), oneofsSeen = /* @__PURE__ */ new Set();
  for (let proto of message.proto.field) {
    let oneof = findOneof(proto, allOneofs), field = newField(proto, message, reg, oneof, mapEntries);
    message.fields.push(field), message.field[field.localName] = field, oneof === void 0 ? message.members.push(field) : (oneof.fields.push(field), oneofsSeen.has(oneof) || (oneofsSeen.add(oneof), message.members.push(oneof)));
  }
  for (let oneof of allOneofs.filter((o4) => oneofsSeen.has(o4)))
    message.oneofs.push(oneof);
  for (let child of message.nestedMessages)
    addFields(child, reg, mapEntries);
}
function addEnum(proto, file, parent, reg) {
  var _a, _b, _c, _d, _e;
  let sharedPrefix = findEnumSharedPrefix(proto.name, proto.value), desc = {
    kind: "enum",
    proto,
    deprecated: (_b = (_a = proto.options) === null || _a === void 0 ? void 0 : _a.deprecated) !== null && _b !== void 0 ? _b : !1,
    file,
    parent,
    open: !0,
    name: proto.name,
    typeName: makeTypeName(proto, parent, file),
    value: {},
    values: [],
    sharedPrefix,
    toString() {
      return `enum ${this.typeName}`;
    }
  };
  desc.open = isEnumOpen(desc), reg.add(desc);
  for (let p3 of proto.value) {
    let name = p3.name;
    desc.values.push(
      // biome-ignore lint/suspicious/noAssignInExpressions: no
      desc.value[p3.number] = {
        kind: "enum_value",
        proto: p3,
        deprecated: (_d = (_c = p3.options) === null || _c === void 0 ? void 0 : _c.deprecated) !== null && _d !== void 0 ? _d : !1,
        parent: desc,
        name,
        localName: safeObjectProperty(sharedPrefix == null ? name : name.substring(sharedPrefix.length)),
        number: p3.number,
        toString() {
          return `enum value ${desc.typeName}.${name}`;
        }
      }
    );
  }
  ((_e = parent?.nestedEnums) !== null && _e !== void 0 ? _e : file.enums).push(desc);
}
function addMessage(proto, file, parent, reg, mapEntries) {
  var _a, _b, _c, _d;
  let desc = {
    kind: "message",
    proto,
    deprecated: (_b = (_a = proto.options) === null || _a === void 0 ? void 0 : _a.deprecated) !== null && _b !== void 0 ? _b : !1,
    file,
    parent,
    name: proto.name,
    typeName: makeTypeName(proto, parent, file),
    fields: [],
    field: {},
    oneofs: [],
    members: [],
    nestedEnums: [],
    nestedMessages: [],
    nestedExtensions: [],
    toString() {
      return `message ${this.typeName}`;
    }
  };
  ((_c = proto.options) === null || _c === void 0 ? void 0 : _c.mapEntry) === !0 ? mapEntries.add(desc) : (((_d = parent?.nestedMessages) !== null && _d !== void 0 ? _d : file.messages).push(desc), reg.add(desc));
  for (let enumProto of proto.enumType)
    addEnum(enumProto, file, desc, reg);
  for (let messageProto of proto.nestedType)
    addMessage(messageProto, file, desc, reg, mapEntries);
}
function addService(proto, file, reg) {
  var _a, _b;
  let desc = {
    kind: "service",
    proto,
    deprecated: (_b = (_a = proto.options) === null || _a === void 0 ? void 0 : _a.deprecated) !== null && _b !== void 0 ? _b : !1,
    file,
    name: proto.name,
    typeName: makeTypeName(proto, void 0, file),
    methods: [],
    method: {},
    toString() {
      return `service ${this.typeName}`;
    }
  };
  file.services.push(desc), reg.add(desc);
  for (let methodProto of proto.method) {
    let method = newMethod(methodProto, desc, reg);
    desc.methods.push(method), desc.method[method.localName] = method;
  }
}
function newMethod(proto, parent, reg) {
  var _a, _b, _c, _d;
  let methodKind;
  proto.clientStreaming && proto.serverStreaming ? methodKind = "bidi_streaming" : proto.clientStreaming ? methodKind = "client_streaming" : proto.serverStreaming ? methodKind = "server_streaming" : methodKind = "unary";
  let input = reg.getMessage(trimLeadingDot(proto.inputType)), output = reg.getMessage(trimLeadingDot(proto.outputType));
  assert(input, `invalid MethodDescriptorProto: input_type ${proto.inputType} not found`), assert(output, `invalid MethodDescriptorProto: output_type ${proto.inputType} not found`);
  let name = proto.name;
  return {
    kind: "rpc",
    proto,
    deprecated: (_b = (_a = proto.options) === null || _a === void 0 ? void 0 : _a.deprecated) !== null && _b !== void 0 ? _b : !1,
    parent,
    name,
    localName: safeObjectProperty(name.length ? safeObjectProperty(name[0].toLowerCase() + name.substring(1)) : name),
    methodKind,
    input,
    output,
    idempotency: (_d = (_c = proto.options) === null || _c === void 0 ? void 0 : _c.idempotencyLevel) !== null && _d !== void 0 ? _d : IDEMPOTENCY_UNKNOWN,
    toString() {
      return `rpc ${parent.typeName}.${name}`;
    }
  };
}
function newOneof(proto, parent) {
  return {
    kind: "oneof",
    proto,
    deprecated: !1,
    parent,
    fields: [],
    name: proto.name,
    localName: safeObjectProperty(protoCamelCase(proto.name)),
    toString() {
      return `oneof ${parent.typeName}.${this.name}`;
    }
  };
}
function newField(proto, parentOrFile, reg, oneof, mapEntries) {
  var _a, _b, _c;
  let isExtension = mapEntries === void 0, field = {
    kind: "field",
    proto,
    deprecated: (_b = (_a = proto.options) === null || _a === void 0 ? void 0 : _a.deprecated) !== null && _b !== void 0 ? _b : !1,
    name: proto.name,
    number: proto.number,
    scalar: void 0,
    message: void 0,
    enum: void 0,
    presence: getFieldPresence(proto, oneof, isExtension, parentOrFile),
    utf8Validation: isUtf8Validated(proto, parentOrFile),
    listKind: void 0,
    mapKind: void 0,
    mapKey: void 0,
    delimitedEncoding: void 0,
    packed: void 0,
    longAsString: !1,
    getDefaultValue: void 0
  };
  if (isExtension) {
    let file = parentOrFile.kind == "file" ? parentOrFile : parentOrFile.file, parent = parentOrFile.kind == "file" ? void 0 : parentOrFile, typeName2 = makeTypeName(proto, parent, file);
    field.kind = "extension", field.file = file, field.parent = parent, field.oneof = void 0, field.typeName = typeName2, field.jsonName = `[${typeName2}]`, field.toString = () => `extension ${typeName2}`;
    let extendee = reg.getMessage(trimLeadingDot(proto.extendee));
    assert(extendee, `invalid FieldDescriptorProto: extendee ${proto.extendee} not found`), field.extendee = extendee;
  } else {
    let parent = parentOrFile;
    assert(parent.kind == "message"), field.parent = parent, field.oneof = oneof, field.localName = oneof ? protoCamelCase(proto.name) : safeObjectProperty(protoCamelCase(proto.name)), field.jsonName = proto.jsonName, field.toString = () => `field ${parent.typeName}.${proto.name}`;
  }
  let label = proto.label, type = proto.type, jstype = (_c = proto.options) === null || _c === void 0 ? void 0 : _c.jstype;
  if (label === LABEL_REPEATED) {
    let mapEntry = type == TYPE_MESSAGE ? mapEntries?.get(trimLeadingDot(proto.typeName)) : void 0;
    if (mapEntry) {
      field.fieldKind = "map";
      let { key, value } = findMapEntryFields(mapEntry);
      return field.mapKey = key.scalar, field.mapKind = value.fieldKind, field.message = value.message, field.delimitedEncoding = !1, field.enum = value.enum, field.scalar = value.scalar, field;
    }
    switch (field.fieldKind = "list", type) {
      case TYPE_MESSAGE:
      case TYPE_GROUP:
        field.listKind = "message", field.message = reg.getMessage(trimLeadingDot(proto.typeName)), assert(field.message), field.delimitedEncoding = isDelimitedEncoding(proto, parentOrFile);
        break;
      case TYPE_ENUM:
        field.listKind = "enum", field.enum = reg.getEnum(trimLeadingDot(proto.typeName)), assert(field.enum);
        break;
      default:
        field.listKind = "scalar", field.scalar = type, field.longAsString = jstype == JS_STRING;
        break;
    }
    return field.packed = isPackedField(proto, parentOrFile), field;
  }
  switch (type) {
    case TYPE_MESSAGE:
    case TYPE_GROUP:
      field.fieldKind = "message", field.message = reg.getMessage(trimLeadingDot(proto.typeName)), assert(field.message, `invalid FieldDescriptorProto: type_name ${proto.typeName} not found`), field.delimitedEncoding = isDelimitedEncoding(proto, parentOrFile), field.getDefaultValue = () => {
      };
      break;
    case TYPE_ENUM: {
      let enumeration = reg.getEnum(trimLeadingDot(proto.typeName));
      assert(enumeration !== void 0, `invalid FieldDescriptorProto: type_name ${proto.typeName} not found`), field.fieldKind = "enum", field.enum = reg.getEnum(trimLeadingDot(proto.typeName)), field.getDefaultValue = () => unsafeIsSetExplicit(proto, "defaultValue") ? parseTextFormatEnumValue(enumeration, proto.defaultValue) : void 0;
      break;
    }
    default: {
      field.fieldKind = "scalar", field.scalar = type, field.longAsString = jstype == JS_STRING, field.getDefaultValue = () => unsafeIsSetExplicit(proto, "defaultValue") ? parseTextFormatScalarValue(type, proto.defaultValue) : void 0;
      break;
    }
  }
  return field;
}
function getFileEdition(proto) {
  switch (proto.syntax) {
    case "":
    case "proto2":
      return EDITION_PROTO22;
    case "proto3":
      return EDITION_PROTO32;
    case "editions":
      if (proto.edition === EDITION_UNSTABLE)
        return maximumEdition;
      if (proto.edition in featureDefaults)
        return proto.edition;
      throw new Error(`${proto.name}: unsupported edition`);
    default:
      throw new Error(`${proto.name}: unsupported syntax "${proto.syntax}"`);
  }
}
function findFileDependencies(proto, reg) {
  return proto.dependency.map((wantName) => {
    let dep = reg.getFile(wantName);
    if (!dep)
      throw new Error(`Cannot find ${wantName}, imported by ${proto.name}`);
    return dep;
  });
}
function findEnumSharedPrefix(enumName, values) {
  let prefix = camelToSnakeCase(enumName) + "_";
  for (let value of values) {
    if (!value.name.toLowerCase().startsWith(prefix))
      return;
    let shortName = value.name.substring(prefix.length);
    if (shortName.length == 0 || /^\d/.test(shortName))
      return;
  }
  return prefix;
}
function camelToSnakeCase(camel) {
  return (camel.substring(0, 1) + camel.substring(1).replace(/[A-Z]/g, (c3) => "_" + c3)).toLowerCase();
}
function makeTypeName(proto, parent, file) {
  let typeName2;
  return parent ? typeName2 = `${parent.typeName}.${proto.name}` : file.proto.package.length > 0 ? typeName2 = `${file.proto.package}.${proto.name}` : typeName2 = `${proto.name}`, typeName2;
}
function trimLeadingDot(typeName2) {
  return typeName2.startsWith(".") ? typeName2.substring(1) : typeName2;
}
function findOneof(proto, allOneofs) {
  if (!unsafeIsSetExplicit(proto, "oneofIndex") || proto.proto3Optional)
    return;
  let oneof = allOneofs[proto.oneofIndex];
  return assert(oneof, `invalid FieldDescriptorProto: oneof #${proto.oneofIndex} for field #${proto.number} not found`), oneof;
}
function getFieldPresence(proto, oneof, isExtension, parent) {
  if (proto.label == LABEL_REQUIRED)
    return LEGACY_REQUIRED;
  if (proto.label == LABEL_REPEATED)
    return IMPLICIT3;
  if (oneof || proto.proto3Optional || isExtension)
    return EXPLICIT;
  let resolved = resolveFeature("fieldPresence", { proto, parent });
  return resolved == IMPLICIT3 && (proto.type == TYPE_MESSAGE || proto.type == TYPE_GROUP) ? EXPLICIT : resolved;
}
function isPackedField(proto, parent) {
  if (proto.label != LABEL_REPEATED)
    return !1;
  switch (proto.type) {
    case TYPE_STRING:
    case TYPE_BYTES:
    case TYPE_GROUP:
    case TYPE_MESSAGE:
      return !1;
  }
  let o4 = proto.options;
  return o4 && unsafeIsSetExplicit(o4, "packed") ? o4.packed : PACKED == resolveFeature("repeatedFieldEncoding", {
    proto,
    parent
  });
}
function findMapEntryFields(mapEntry) {
  let key = mapEntry.fields.find((f4) => f4.number === 1), value = mapEntry.fields.find((f4) => f4.number === 2);
  return assert(key && key.fieldKind == "scalar" && key.scalar != ScalarType.BYTES && key.scalar != ScalarType.FLOAT && key.scalar != ScalarType.DOUBLE && value && value.fieldKind != "list" && value.fieldKind != "map"), { key, value };
}
function isEnumOpen(desc) {
  var _a;
  return OPEN == resolveFeature("enumType", {
    proto: desc.proto,
    parent: (_a = desc.parent) !== null && _a !== void 0 ? _a : desc.file
  });
}
function isDelimitedEncoding(proto, parent) {
  return proto.type == TYPE_GROUP ? !0 : DELIMITED == resolveFeature("messageEncoding", {
    proto,
    parent
  });
}
function isUtf8Validated(proto, parent) {
  return VERIFY == resolveFeature("utf8Validation", {
    proto,
    parent
  });
}
function resolveFeature(name, ref) {
  var _a, _b;
  let featureSet = (_a = ref.proto.options) === null || _a === void 0 ? void 0 : _a.features;
  if (featureSet) {
    let val = featureSet[name];
    if (val != 0)
      return val;
  }
  if ("kind" in ref) {
    if (ref.kind == "message")
      return resolveFeature(name, (_b = ref.parent) !== null && _b !== void 0 ? _b : ref.file);
    let editionDefaults = featureDefaults[ref.edition];
    if (!editionDefaults)
      throw new Error(`feature default for edition ${ref.edition} not found`);
    return editionDefaults[name];
  }
  return resolveFeature(name, ref.parent);
}
function assert(condition, msg) {
  if (!condition)
    throw new Error(msg);
}

// node_modules/@bufbuild/protobuf/dist/esm/codegenv2/boot.js
function boot(boot2) {
  let root = bootFileDescriptorProto(boot2);
  return root.messageType.forEach(restoreJsonNames), createFileRegistry(root, () => {
  }).getFile(root.name);
}
function bootFileDescriptorProto(init) {
  return Object.assign(/* @__PURE__ */ Object.create({
    syntax: "",
    edition: 0
  }), Object.assign(Object.assign({ $typeName: "google.protobuf.FileDescriptorProto", dependency: [], publicDependency: [], weakDependency: [], optionDependency: [], service: [], extension: [] }, init), { messageType: init.messageType.map(bootDescriptorProto), enumType: init.enumType.map(bootEnumDescriptorProto) }));
}
function bootDescriptorProto(init) {
  var _a, _b, _c, _d, _e, _f, _g, _h;
  return Object.assign(/* @__PURE__ */ Object.create({
    visibility: 0
  }), {
    $typeName: "google.protobuf.DescriptorProto",
    name: init.name,
    field: (_b = (_a = init.field) === null || _a === void 0 ? void 0 : _a.map(bootFieldDescriptorProto)) !== null && _b !== void 0 ? _b : [],
    extension: [],
    nestedType: (_d = (_c = init.nestedType) === null || _c === void 0 ? void 0 : _c.map(bootDescriptorProto)) !== null && _d !== void 0 ? _d : [],
    enumType: (_f = (_e = init.enumType) === null || _e === void 0 ? void 0 : _e.map(bootEnumDescriptorProto)) !== null && _f !== void 0 ? _f : [],
    extensionRange: (_h = (_g = init.extensionRange) === null || _g === void 0 ? void 0 : _g.map((e3) => Object.assign({ $typeName: "google.protobuf.DescriptorProto.ExtensionRange" }, e3))) !== null && _h !== void 0 ? _h : [],
    oneofDecl: [],
    reservedRange: [],
    reservedName: []
  });
}
function bootFieldDescriptorProto(init) {
  return Object.assign(/* @__PURE__ */ Object.create({
    label: 1,
    typeName: "",
    extendee: "",
    defaultValue: "",
    oneofIndex: 0,
    jsonName: "",
    proto3Optional: !1
  }), Object.assign(Object.assign({ $typeName: "google.protobuf.FieldDescriptorProto" }, init), { options: init.options ? bootFieldOptions(init.options) : void 0 }));
}
function bootFieldOptions(init) {
  var _a, _b, _c;
  return Object.assign(/* @__PURE__ */ Object.create({
    ctype: 0,
    packed: !1,
    jstype: 0,
    lazy: !1,
    unverifiedLazy: !1,
    deprecated: !1,
    weak: !1,
    debugRedact: !1,
    retention: 0
  }), Object.assign(Object.assign({ $typeName: "google.protobuf.FieldOptions" }, init), { targets: (_a = init.targets) !== null && _a !== void 0 ? _a : [], editionDefaults: (_c = (_b = init.editionDefaults) === null || _b === void 0 ? void 0 : _b.map((e3) => Object.assign({ $typeName: "google.protobuf.FieldOptions.EditionDefault" }, e3))) !== null && _c !== void 0 ? _c : [], uninterpretedOption: [] }));
}
function bootEnumDescriptorProto(init) {
  return Object.assign(/* @__PURE__ */ Object.create({
    visibility: 0
  }), {
    $typeName: "google.protobuf.EnumDescriptorProto",
    name: init.name,
    reservedName: [],
    reservedRange: [],
    value: init.value.map((e3) => Object.assign({ $typeName: "google.protobuf.EnumValueDescriptorProto" }, e3))
  });
}

// node_modules/@bufbuild/protobuf/dist/esm/codegenv2/message.js
function messageDesc(file, path, ...paths) {
  return paths.reduce((acc, cur) => acc.nestedMessages[cur], file.messages[path]);
}

// node_modules/@bufbuild/protobuf/dist/esm/wkt/gen/google/protobuf/descriptor_pb.js
var file_google_protobuf_descriptor = /* @__PURE__ */ boot({ name: "google/protobuf/descriptor.proto", package: "google.protobuf", messageType: [{ name: "FileDescriptorSet", field: [{ name: "file", number: 1, type: 11, label: 3, typeName: ".google.protobuf.FileDescriptorProto" }], extensionRange: [{ start: 536e6, end: 536000001 }] }, { name: "FileDescriptorProto", field: [{ name: "name", number: 1, type: 9, label: 1 }, { name: "package", number: 2, type: 9, label: 1 }, { name: "dependency", number: 3, type: 9, label: 3 }, { name: "public_dependency", number: 10, type: 5, label: 3 }, { name: "weak_dependency", number: 11, type: 5, label: 3 }, { name: "option_dependency", number: 15, type: 9, label: 3 }, { name: "message_type", number: 4, type: 11, label: 3, typeName: ".google.protobuf.DescriptorProto" }, { name: "enum_type", number: 5, type: 11, label: 3, typeName: ".google.protobuf.EnumDescriptorProto" }, { name: "service", number: 6, type: 11, label: 3, typeName: ".google.protobuf.ServiceDescriptorProto" }, { name: "extension", number: 7, type: 11, label: 3, typeName: ".google.protobuf.FieldDescriptorProto" }, { name: "options", number: 8, type: 11, label: 1, typeName: ".google.protobuf.FileOptions" }, { name: "source_code_info", number: 9, type: 11, label: 1, typeName: ".google.protobuf.SourceCodeInfo" }, { name: "syntax", number: 12, type: 9, label: 1 }, { name: "edition", number: 14, type: 14, label: 1, typeName: ".google.protobuf.Edition" }] }, { name: "DescriptorProto", field: [{ name: "name", number: 1, type: 9, label: 1 }, { name: "field", number: 2, type: 11, label: 3, typeName: ".google.protobuf.FieldDescriptorProto" }, { name: "extension", number: 6, type: 11, label: 3, typeName: ".google.protobuf.FieldDescriptorProto" }, { name: "nested_type", number: 3, type: 11, label: 3, typeName: ".google.protobuf.DescriptorProto" }, { name: "enum_type", number: 4, type: 11, label: 3, typeName: ".google.protobuf.EnumDescriptorProto" }, { name: "extension_range", number: 5, type: 11, label: 3, typeName: ".google.protobuf.DescriptorProto.ExtensionRange" }, { name: "oneof_decl", number: 8, type: 11, label: 3, typeName: ".google.protobuf.OneofDescriptorProto" }, { name: "options", number: 7, type: 11, label: 1, typeName: ".google.protobuf.MessageOptions" }, { name: "reserved_range", number: 9, type: 11, label: 3, typeName: ".google.protobuf.DescriptorProto.ReservedRange" }, { name: "reserved_name", number: 10, type: 9, label: 3 }, { name: "visibility", number: 11, type: 14, label: 1, typeName: ".google.protobuf.SymbolVisibility" }], nestedType: [{ name: "ExtensionRange", field: [{ name: "start", number: 1, type: 5, label: 1 }, { name: "end", number: 2, type: 5, label: 1 }, { name: "options", number: 3, type: 11, label: 1, typeName: ".google.protobuf.ExtensionRangeOptions" }] }, { name: "ReservedRange", field: [{ name: "start", number: 1, type: 5, label: 1 }, { name: "end", number: 2, type: 5, label: 1 }] }] }, { name: "ExtensionRangeOptions", field: [{ name: "uninterpreted_option", number: 999, type: 11, label: 3, typeName: ".google.protobuf.UninterpretedOption" }, { name: "declaration", number: 2, type: 11, label: 3, typeName: ".google.protobuf.ExtensionRangeOptions.Declaration", options: { retention: 2 } }, { name: "features", number: 50, type: 11, label: 1, typeName: ".google.protobuf.FeatureSet" }, { name: "verification", number: 3, type: 14, label: 1, typeName: ".google.protobuf.ExtensionRangeOptions.VerificationState", defaultValue: "UNVERIFIED", options: { retention: 2 } }], nestedType: [{ name: "Declaration", field: [{ name: "number", number: 1, type: 5, label: 1 }, { name: "full_name", number: 2, type: 9, label: 1 }, { name: "type", number: 3, type: 9, label: 1 }, { name: "reserved", number: 5, type: 8, label: 1 }, { name: "repeated", number: 6, type: 8, label: 1 }] }], enumType: [{ name: "VerificationState", value: [{ name: "DECLARATION", number: 0 }, { name: "UNVERIFIED", number: 1 }] }], extensionRange: [{ start: 1e3, end: 536870912 }] }, { name: "FieldDescriptorProto", field: [{ name: "name", number: 1, type: 9, label: 1 }, { name: "number", number: 3, type: 5, label: 1 }, { name: "label", number: 4, type: 14, label: 1, typeName: ".google.protobuf.FieldDescriptorProto.Label" }, { name: "type", number: 5, type: 14, label: 1, typeName: ".google.protobuf.FieldDescriptorProto.Type" }, { name: "type_name", number: 6, type: 9, label: 1 }, { name: "extendee", number: 2, type: 9, label: 1 }, { name: "default_value", number: 7, type: 9, label: 1 }, { name: "oneof_index", number: 9, type: 5, label: 1 }, { name: "json_name", number: 10, type: 9, label: 1 }, { name: "options", number: 8, type: 11, label: 1, typeName: ".google.protobuf.FieldOptions" }, { name: "proto3_optional", number: 17, type: 8, label: 1 }], enumType: [{ name: "Type", value: [{ name: "TYPE_DOUBLE", number: 1 }, { name: "TYPE_FLOAT", number: 2 }, { name: "TYPE_INT64", number: 3 }, { name: "TYPE_UINT64", number: 4 }, { name: "TYPE_INT32", number: 5 }, { name: "TYPE_FIXED64", number: 6 }, { name: "TYPE_FIXED32", number: 7 }, { name: "TYPE_BOOL", number: 8 }, { name: "TYPE_STRING", number: 9 }, { name: "TYPE_GROUP", number: 10 }, { name: "TYPE_MESSAGE", number: 11 }, { name: "TYPE_BYTES", number: 12 }, { name: "TYPE_UINT32", number: 13 }, { name: "TYPE_ENUM", number: 14 }, { name: "TYPE_SFIXED32", number: 15 }, { name: "TYPE_SFIXED64", number: 16 }, { name: "TYPE_SINT32", number: 17 }, { name: "TYPE_SINT64", number: 18 }] }, { name: "Label", value: [{ name: "LABEL_OPTIONAL", number: 1 }, { name: "LABEL_REPEATED", number: 3 }, { name: "LABEL_REQUIRED", number: 2 }] }] }, { name: "OneofDescriptorProto", field: [{ name: "name", number: 1, type: 9, label: 1 }, { name: "options", number: 2, type: 11, label: 1, typeName: ".google.protobuf.OneofOptions" }] }, { name: "EnumDescriptorProto", field: [{ name: "name", number: 1, type: 9, label: 1 }, { name: "value", number: 2, type: 11, label: 3, typeName: ".google.protobuf.EnumValueDescriptorProto" }, { name: "options", number: 3, type: 11, label: 1, typeName: ".google.protobuf.EnumOptions" }, { name: "reserved_range", number: 4, type: 11, label: 3, typeName: ".google.protobuf.EnumDescriptorProto.EnumReservedRange" }, { name: "reserved_name", number: 5, type: 9, label: 3 }, { name: "visibility", number: 6, type: 14, label: 1, typeName: ".google.protobuf.SymbolVisibility" }], nestedType: [{ name: "EnumReservedRange", field: [{ name: "start", number: 1, type: 5, label: 1 }, { name: "end", number: 2, type: 5, label: 1 }] }] }, { name: "EnumValueDescriptorProto", field: [{ name: "name", number: 1, type: 9, label: 1 }, { name: "number", number: 2, type: 5, label: 1 }, { name: "options", number: 3, type: 11, label: 1, typeName: ".google.protobuf.EnumValueOptions" }] }, { name: "ServiceDescriptorProto", field: [{ name: "name", number: 1, type: 9, label: 1 }, { name: "method", number: 2, type: 11, label: 3, typeName: ".google.protobuf.MethodDescriptorProto" }, { name: "options", number: 3, type: 11, label: 1, typeName: ".google.protobuf.ServiceOptions" }] }, { name: "MethodDescriptorProto", field: [{ name: "name", number: 1, type: 9, label: 1 }, { name: "input_type", number: 2, type: 9, label: 1 }, { name: "output_type", number: 3, type: 9, label: 1 }, { name: "options", number: 4, type: 11, label: 1, typeName: ".google.protobuf.MethodOptions" }, { name: "client_streaming", number: 5, type: 8, label: 1, defaultValue: "false" }, { name: "server_streaming", number: 6, type: 8, label: 1, defaultValue: "false" }] }, { name: "FileOptions", field: [{ name: "java_package", number: 1, type: 9, label: 1 }, { name: "java_outer_classname", number: 8, type: 9, label: 1 }, { name: "java_multiple_files", number: 10, type: 8, label: 1, defaultValue: "false", options: {} }, { name: "java_generate_equals_and_hash", number: 20, type: 8, label: 1, options: { deprecated: !0 } }, { name: "java_string_check_utf8", number: 27, type: 8, label: 1, defaultValue: "false" }, { name: "optimize_for", number: 9, type: 14, label: 1, typeName: ".google.protobuf.FileOptions.OptimizeMode", defaultValue: "SPEED" }, { name: "go_package", number: 11, type: 9, label: 1 }, { name: "cc_generic_services", number: 16, type: 8, label: 1, defaultValue: "false" }, { name: "java_generic_services", number: 17, type: 8, label: 1, defaultValue: "false" }, { name: "py_generic_services", number: 18, type: 8, label: 1, defaultValue: "false" }, { name: "deprecated", number: 23, type: 8, label: 1, defaultValue: "false" }, { name: "cc_enable_arenas", number: 31, type: 8, label: 1, defaultValue: "true" }, { name: "objc_class_prefix", number: 36, type: 9, label: 1 }, { name: "csharp_namespace", number: 37, type: 9, label: 1 }, { name: "swift_prefix", number: 39, type: 9, label: 1 }, { name: "php_class_prefix", number: 40, type: 9, label: 1 }, { name: "php_namespace", number: 41, type: 9, label: 1 }, { name: "php_metadata_namespace", number: 44, type: 9, label: 1 }, { name: "ruby_package", number: 45, type: 9, label: 1 }, { name: "features", number: 50, type: 11, label: 1, typeName: ".google.protobuf.FeatureSet" }, { name: "uninterpreted_option", number: 999, type: 11, label: 3, typeName: ".google.protobuf.UninterpretedOption" }], enumType: [{ name: "OptimizeMode", value: [{ name: "SPEED", number: 1 }, { name: "CODE_SIZE", number: 2 }, { name: "LITE_RUNTIME", number: 3 }] }], extensionRange: [{ start: 1e3, end: 536870912 }] }, { name: "MessageOptions", field: [{ name: "message_set_wire_format", number: 1, type: 8, label: 1, defaultValue: "false" }, { name: "no_standard_descriptor_accessor", number: 2, type: 8, label: 1, defaultValue: "false" }, { name: "deprecated", number: 3, type: 8, label: 1, defaultValue: "false" }, { name: "map_entry", number: 7, type: 8, label: 1 }, { name: "deprecated_legacy_json_field_conflicts", number: 11, type: 8, label: 1, options: { deprecated: !0 } }, { name: "features", number: 12, type: 11, label: 1, typeName: ".google.protobuf.FeatureSet" }, { name: "uninterpreted_option", number: 999, type: 11, label: 3, typeName: ".google.protobuf.UninterpretedOption" }], extensionRange: [{ start: 1e3, end: 536870912 }] }, { name: "FieldOptions", field: [{ name: "ctype", number: 1, type: 14, label: 1, typeName: ".google.protobuf.FieldOptions.CType", defaultValue: "STRING" }, { name: "packed", number: 2, type: 8, label: 1 }, { name: "jstype", number: 6, type: 14, label: 1, typeName: ".google.protobuf.FieldOptions.JSType", defaultValue: "JS_NORMAL" }, { name: "lazy", number: 5, type: 8, label: 1, defaultValue: "false" }, { name: "unverified_lazy", number: 15, type: 8, label: 1, defaultValue: "false" }, { name: "deprecated", number: 3, type: 8, label: 1, defaultValue: "false" }, { name: "weak", number: 10, type: 8, label: 1, defaultValue: "false", options: { deprecated: !0 } }, { name: "debug_redact", number: 16, type: 8, label: 1, defaultValue: "false" }, { name: "retention", number: 17, type: 14, label: 1, typeName: ".google.protobuf.FieldOptions.OptionRetention" }, { name: "targets", number: 19, type: 14, label: 3, typeName: ".google.protobuf.FieldOptions.OptionTargetType" }, { name: "edition_defaults", number: 20, type: 11, label: 3, typeName: ".google.protobuf.FieldOptions.EditionDefault" }, { name: "features", number: 21, type: 11, label: 1, typeName: ".google.protobuf.FeatureSet" }, { name: "feature_support", number: 22, type: 11, label: 1, typeName: ".google.protobuf.FieldOptions.FeatureSupport" }, { name: "uninterpreted_option", number: 999, type: 11, label: 3, typeName: ".google.protobuf.UninterpretedOption" }], nestedType: [{ name: "EditionDefault", field: [{ name: "edition", number: 3, type: 14, label: 1, typeName: ".google.protobuf.Edition" }, { name: "value", number: 2, type: 9, label: 1 }] }, { name: "FeatureSupport", field: [{ name: "edition_introduced", number: 1, type: 14, label: 1, typeName: ".google.protobuf.Edition" }, { name: "edition_deprecated", number: 2, type: 14, label: 1, typeName: ".google.protobuf.Edition" }, { name: "deprecation_warning", number: 3, type: 9, label: 1 }, { name: "edition_removed", number: 4, type: 14, label: 1, typeName: ".google.protobuf.Edition" }, { name: "removal_error", number: 5, type: 9, label: 1 }] }], enumType: [{ name: "CType", value: [{ name: "STRING", number: 0 }, { name: "CORD", number: 1 }, { name: "STRING_PIECE", number: 2 }] }, { name: "JSType", value: [{ name: "JS_NORMAL", number: 0 }, { name: "JS_STRING", number: 1 }, { name: "JS_NUMBER", number: 2 }] }, { name: "OptionRetention", value: [{ name: "RETENTION_UNKNOWN", number: 0 }, { name: "RETENTION_RUNTIME", number: 1 }, { name: "RETENTION_SOURCE", number: 2 }] }, { name: "OptionTargetType", value: [{ name: "TARGET_TYPE_UNKNOWN", number: 0 }, { name: "TARGET_TYPE_FILE", number: 1 }, { name: "TARGET_TYPE_EXTENSION_RANGE", number: 2 }, { name: "TARGET_TYPE_MESSAGE", number: 3 }, { name: "TARGET_TYPE_FIELD", number: 4 }, { name: "TARGET_TYPE_ONEOF", number: 5 }, { name: "TARGET_TYPE_ENUM", number: 6 }, { name: "TARGET_TYPE_ENUM_ENTRY", number: 7 }, { name: "TARGET_TYPE_SERVICE", number: 8 }, { name: "TARGET_TYPE_METHOD", number: 9 }] }], extensionRange: [{ start: 1e3, end: 536870912 }] }, { name: "OneofOptions", field: [{ name: "features", number: 1, type: 11, label: 1, typeName: ".google.protobuf.FeatureSet" }, { name: "uninterpreted_option", number: 999, type: 11, label: 3, typeName: ".google.protobuf.UninterpretedOption" }], extensionRange: [{ start: 1e3, end: 536870912 }] }, { name: "EnumOptions", field: [{ name: "allow_alias", number: 2, type: 8, label: 1 }, { name: "deprecated", number: 3, type: 8, label: 1, defaultValue: "false" }, { name: "deprecated_legacy_json_field_conflicts", number: 6, type: 8, label: 1, options: { deprecated: !0 } }, { name: "features", number: 7, type: 11, label: 1, typeName: ".google.protobuf.FeatureSet" }, { name: "uninterpreted_option", number: 999, type: 11, label: 3, typeName: ".google.protobuf.UninterpretedOption" }], extensionRange: [{ start: 1e3, end: 536870912 }] }, { name: "EnumValueOptions", field: [{ name: "deprecated", number: 1, type: 8, label: 1, defaultValue: "false" }, { name: "features", number: 2, type: 11, label: 1, typeName: ".google.protobuf.FeatureSet" }, { name: "debug_redact", number: 3, type: 8, label: 1, defaultValue: "false" }, { name: "feature_support", number: 4, type: 11, label: 1, typeName: ".google.protobuf.FieldOptions.FeatureSupport" }, { name: "uninterpreted_option", number: 999, type: 11, label: 3, typeName: ".google.protobuf.UninterpretedOption" }], extensionRange: [{ start: 1e3, end: 536870912 }] }, { name: "ServiceOptions", field: [{ name: "features", number: 34, type: 11, label: 1, typeName: ".google.protobuf.FeatureSet" }, { name: "deprecated", number: 33, type: 8, label: 1, defaultValue: "false" }, { name: "uninterpreted_option", number: 999, type: 11, label: 3, typeName: ".google.protobuf.UninterpretedOption" }], extensionRange: [{ start: 1e3, end: 536870912 }] }, { name: "MethodOptions", field: [{ name: "deprecated", number: 33, type: 8, label: 1, defaultValue: "false" }, { name: "idempotency_level", number: 34, type: 14, label: 1, typeName: ".google.protobuf.MethodOptions.IdempotencyLevel", defaultValue: "IDEMPOTENCY_UNKNOWN" }, { name: "features", number: 35, type: 11, label: 1, typeName: ".google.protobuf.FeatureSet" }, { name: "uninterpreted_option", number: 999, type: 11, label: 3, typeName: ".google.protobuf.UninterpretedOption" }], enumType: [{ name: "IdempotencyLevel", value: [{ name: "IDEMPOTENCY_UNKNOWN", number: 0 }, { name: "NO_SIDE_EFFECTS", number: 1 }, { name: "IDEMPOTENT", number: 2 }] }], extensionRange: [{ start: 1e3, end: 536870912 }] }, { name: "UninterpretedOption", field: [{ name: "name", number: 2, type: 11, label: 3, typeName: ".google.protobuf.UninterpretedOption.NamePart" }, { name: "identifier_value", number: 3, type: 9, label: 1 }, { name: "positive_int_value", number: 4, type: 4, label: 1 }, { name: "negative_int_value", number: 5, type: 3, label: 1 }, { name: "double_value", number: 6, type: 1, label: 1 }, { name: "string_value", number: 7, type: 12, label: 1 }, { name: "aggregate_value", number: 8, type: 9, label: 1 }], nestedType: [{ name: "NamePart", field: [{ name: "name_part", number: 1, type: 9, label: 2 }, { name: "is_extension", number: 2, type: 8, label: 2 }] }] }, { name: "FeatureSet", field: [{ name: "field_presence", number: 1, type: 14, label: 1, typeName: ".google.protobuf.FeatureSet.FieldPresence", options: { retention: 1, targets: [4, 1], editionDefaults: [{ value: "EXPLICIT", edition: 900 }, { value: "IMPLICIT", edition: 999 }, { value: "EXPLICIT", edition: 1e3 }] } }, { name: "enum_type", number: 2, type: 14, label: 1, typeName: ".google.protobuf.FeatureSet.EnumType", options: { retention: 1, targets: [6, 1], editionDefaults: [{ value: "CLOSED", edition: 900 }, { value: "OPEN", edition: 999 }] } }, { name: "repeated_field_encoding", number: 3, type: 14, label: 1, typeName: ".google.protobuf.FeatureSet.RepeatedFieldEncoding", options: { retention: 1, targets: [4, 1], editionDefaults: [{ value: "EXPANDED", edition: 900 }, { value: "PACKED", edition: 999 }] } }, { name: "utf8_validation", number: 4, type: 14, label: 1, typeName: ".google.protobuf.FeatureSet.Utf8Validation", options: { retention: 1, targets: [4, 1], editionDefaults: [{ value: "NONE", edition: 900 }, { value: "VERIFY", edition: 999 }] } }, { name: "message_encoding", number: 5, type: 14, label: 1, typeName: ".google.protobuf.FeatureSet.MessageEncoding", options: { retention: 1, targets: [4, 1], editionDefaults: [{ value: "LENGTH_PREFIXED", edition: 900 }] } }, { name: "json_format", number: 6, type: 14, label: 1, typeName: ".google.protobuf.FeatureSet.JsonFormat", options: { retention: 1, targets: [3, 6, 1], editionDefaults: [{ value: "LEGACY_BEST_EFFORT", edition: 900 }, { value: "ALLOW", edition: 999 }] } }, { name: "enforce_naming_style", number: 7, type: 14, label: 1, typeName: ".google.protobuf.FeatureSet.EnforceNamingStyle", options: { retention: 2, targets: [1, 2, 3, 4, 5, 6, 7, 8, 9], editionDefaults: [{ value: "STYLE_LEGACY", edition: 900 }, { value: "STYLE2024", edition: 1001 }] } }, { name: "default_symbol_visibility", number: 8, type: 14, label: 1, typeName: ".google.protobuf.FeatureSet.VisibilityFeature.DefaultSymbolVisibility", options: { retention: 2, targets: [1], editionDefaults: [{ value: "EXPORT_ALL", edition: 900 }, { value: "EXPORT_TOP_LEVEL", edition: 1001 }] } }], nestedType: [{ name: "VisibilityFeature", enumType: [{ name: "DefaultSymbolVisibility", value: [{ name: "DEFAULT_SYMBOL_VISIBILITY_UNKNOWN", number: 0 }, { name: "EXPORT_ALL", number: 1 }, { name: "EXPORT_TOP_LEVEL", number: 2 }, { name: "LOCAL_ALL", number: 3 }, { name: "STRICT", number: 4 }] }] }], enumType: [{ name: "FieldPresence", value: [{ name: "FIELD_PRESENCE_UNKNOWN", number: 0 }, { name: "EXPLICIT", number: 1 }, { name: "IMPLICIT", number: 2 }, { name: "LEGACY_REQUIRED", number: 3 }] }, { name: "EnumType", value: [{ name: "ENUM_TYPE_UNKNOWN", number: 0 }, { name: "OPEN", number: 1 }, { name: "CLOSED", number: 2 }] }, { name: "RepeatedFieldEncoding", value: [{ name: "REPEATED_FIELD_ENCODING_UNKNOWN", number: 0 }, { name: "PACKED", number: 1 }, { name: "EXPANDED", number: 2 }] }, { name: "Utf8Validation", value: [{ name: "UTF8_VALIDATION_UNKNOWN", number: 0 }, { name: "VERIFY", number: 2 }, { name: "NONE", number: 3 }] }, { name: "MessageEncoding", value: [{ name: "MESSAGE_ENCODING_UNKNOWN", number: 0 }, { name: "LENGTH_PREFIXED", number: 1 }, { name: "DELIMITED", number: 2 }] }, { name: "JsonFormat", value: [{ name: "JSON_FORMAT_UNKNOWN", number: 0 }, { name: "ALLOW", number: 1 }, { name: "LEGACY_BEST_EFFORT", number: 2 }] }, { name: "EnforceNamingStyle", value: [{ name: "ENFORCE_NAMING_STYLE_UNKNOWN", number: 0 }, { name: "STYLE2024", number: 1 }, { name: "STYLE_LEGACY", number: 2 }] }], extensionRange: [{ start: 1e3, end: 9995 }, { start: 9995, end: 1e4 }, { start: 1e4, end: 10001 }] }, { name: "FeatureSetDefaults", field: [{ name: "defaults", number: 1, type: 11, label: 3, typeName: ".google.protobuf.FeatureSetDefaults.FeatureSetEditionDefault" }, { name: "minimum_edition", number: 4, type: 14, label: 1, typeName: ".google.protobuf.Edition" }, { name: "maximum_edition", number: 5, type: 14, label: 1, typeName: ".google.protobuf.Edition" }], nestedType: [{ name: "FeatureSetEditionDefault", field: [{ name: "edition", number: 3, type: 14, label: 1, typeName: ".google.protobuf.Edition" }, { name: "overridable_features", number: 4, type: 11, label: 1, typeName: ".google.protobuf.FeatureSet" }, { name: "fixed_features", number: 5, type: 11, label: 1, typeName: ".google.protobuf.FeatureSet" }] }] }, { name: "SourceCodeInfo", field: [{ name: "location", number: 1, type: 11, label: 3, typeName: ".google.protobuf.SourceCodeInfo.Location" }], nestedType: [{ name: "Location", field: [{ name: "path", number: 1, type: 5, label: 3, options: { packed: !0 } }, { name: "span", number: 2, type: 5, label: 3, options: { packed: !0 } }, { name: "leading_comments", number: 3, type: 9, label: 1 }, { name: "trailing_comments", number: 4, type: 9, label: 1 }, { name: "leading_detached_comments", number: 6, type: 9, label: 3 }] }], extensionRange: [{ start: 536e6, end: 536000001 }] }, { name: "GeneratedCodeInfo", field: [{ name: "annotation", number: 1, type: 11, label: 3, typeName: ".google.protobuf.GeneratedCodeInfo.Annotation" }], nestedType: [{ name: "Annotation", field: [{ name: "path", number: 1, type: 5, label: 3, options: { packed: !0 } }, { name: "source_file", number: 2, type: 9, label: 1 }, { name: "begin", number: 3, type: 5, label: 1 }, { name: "end", number: 4, type: 5, label: 1 }, { name: "semantic", number: 5, type: 14, label: 1, typeName: ".google.protobuf.GeneratedCodeInfo.Annotation.Semantic" }], enumType: [{ name: "Semantic", value: [{ name: "NONE", number: 0 }, { name: "SET", number: 1 }, { name: "ALIAS", number: 2 }] }] }] }], enumType: [{ name: "Edition", value: [{ name: "EDITION_UNKNOWN", number: 0 }, { name: "EDITION_LEGACY", number: 900 }, { name: "EDITION_PROTO2", number: 998 }, { name: "EDITION_PROTO3", number: 999 }, { name: "EDITION_2023", number: 1e3 }, { name: "EDITION_2024", number: 1001 }, { name: "EDITION_UNSTABLE", number: 9999 }, { name: "EDITION_1_TEST_ONLY", number: 1 }, { name: "EDITION_2_TEST_ONLY", number: 2 }, { name: "EDITION_99997_TEST_ONLY", number: 99997 }, { name: "EDITION_99998_TEST_ONLY", number: 99998 }, { name: "EDITION_99999_TEST_ONLY", number: 99999 }, { name: "EDITION_MAX", number: 2147483647 }] }, { name: "SymbolVisibility", value: [{ name: "VISIBILITY_UNSET", number: 0 }, { name: "VISIBILITY_LOCAL", number: 1 }, { name: "VISIBILITY_EXPORT", number: 2 }] }] });
var FileDescriptorProtoSchema = /* @__PURE__ */ messageDesc(file_google_protobuf_descriptor, 1);
var ExtensionRangeOptions_VerificationState;
(function(ExtensionRangeOptions_VerificationState2) {
  ExtensionRangeOptions_VerificationState2[ExtensionRangeOptions_VerificationState2.DECLARATION = 0] = "DECLARATION", ExtensionRangeOptions_VerificationState2[ExtensionRangeOptions_VerificationState2.UNVERIFIED = 1] = "UNVERIFIED";
})(ExtensionRangeOptions_VerificationState || (ExtensionRangeOptions_VerificationState = {}));
var FieldDescriptorProto_Type;
(function(FieldDescriptorProto_Type2) {
  FieldDescriptorProto_Type2[FieldDescriptorProto_Type2.DOUBLE = 1] = "DOUBLE", FieldDescriptorProto_Type2[FieldDescriptorProto_Type2.FLOAT = 2] = "FLOAT", FieldDescriptorProto_Type2[FieldDescriptorProto_Type2.INT64 = 3] = "INT64", FieldDescriptorProto_Type2[FieldDescriptorProto_Type2.UINT64 = 4] = "UINT64", FieldDescriptorProto_Type2[FieldDescriptorProto_Type2.INT32 = 5] = "INT32", FieldDescriptorProto_Type2[FieldDescriptorProto_Type2.FIXED64 = 6] = "FIXED64", FieldDescriptorProto_Type2[FieldDescriptorProto_Type2.FIXED32 = 7] = "FIXED32", FieldDescriptorProto_Type2[FieldDescriptorProto_Type2.BOOL = 8] = "BOOL", FieldDescriptorProto_Type2[FieldDescriptorProto_Type2.STRING = 9] = "STRING", FieldDescriptorProto_Type2[FieldDescriptorProto_Type2.GROUP = 10] = "GROUP", FieldDescriptorProto_Type2[FieldDescriptorProto_Type2.MESSAGE = 11] = "MESSAGE", FieldDescriptorProto_Type2[FieldDescriptorProto_Type2.BYTES = 12] = "BYTES", FieldDescriptorProto_Type2[FieldDescriptorProto_Type2.UINT32 = 13] = "UINT32", FieldDescriptorProto_Type2[FieldDescriptorProto_Type2.ENUM = 14] = "ENUM", FieldDescriptorProto_Type2[FieldDescriptorProto_Type2.SFIXED32 = 15] = "SFIXED32", FieldDescriptorProto_Type2[FieldDescriptorProto_Type2.SFIXED64 = 16] = "SFIXED64", FieldDescriptorProto_Type2[FieldDescriptorProto_Type2.SINT32 = 17] = "SINT32", FieldDescriptorProto_Type2[FieldDescriptorProto_Type2.SINT64 = 18] = "SINT64";
})(FieldDescriptorProto_Type || (FieldDescriptorProto_Type = {}));
var FieldDescriptorProto_Label;
(function(FieldDescriptorProto_Label2) {
  FieldDescriptorProto_Label2[FieldDescriptorProto_Label2.OPTIONAL = 1] = "OPTIONAL", FieldDescriptorProto_Label2[FieldDescriptorProto_Label2.REPEATED = 3] = "REPEATED", FieldDescriptorProto_Label2[FieldDescriptorProto_Label2.REQUIRED = 2] = "REQUIRED";
})(FieldDescriptorProto_Label || (FieldDescriptorProto_Label = {}));
var FileOptions_OptimizeMode;
(function(FileOptions_OptimizeMode2) {
  FileOptions_OptimizeMode2[FileOptions_OptimizeMode2.SPEED = 1] = "SPEED", FileOptions_OptimizeMode2[FileOptions_OptimizeMode2.CODE_SIZE = 2] = "CODE_SIZE", FileOptions_OptimizeMode2[FileOptions_OptimizeMode2.LITE_RUNTIME = 3] = "LITE_RUNTIME";
})(FileOptions_OptimizeMode || (FileOptions_OptimizeMode = {}));
var FieldOptions_CType;
(function(FieldOptions_CType2) {
  FieldOptions_CType2[FieldOptions_CType2.STRING = 0] = "STRING", FieldOptions_CType2[FieldOptions_CType2.CORD = 1] = "CORD", FieldOptions_CType2[FieldOptions_CType2.STRING_PIECE = 2] = "STRING_PIECE";
})(FieldOptions_CType || (FieldOptions_CType = {}));
var FieldOptions_JSType;
(function(FieldOptions_JSType2) {
  FieldOptions_JSType2[FieldOptions_JSType2.JS_NORMAL = 0] = "JS_NORMAL", FieldOptions_JSType2[FieldOptions_JSType2.JS_STRING = 1] = "JS_STRING", FieldOptions_JSType2[FieldOptions_JSType2.JS_NUMBER = 2] = "JS_NUMBER";
})(FieldOptions_JSType || (FieldOptions_JSType = {}));
var FieldOptions_OptionRetention;
(function(FieldOptions_OptionRetention2) {
  FieldOptions_OptionRetention2[FieldOptions_OptionRetention2.RETENTION_UNKNOWN = 0] = "RETENTION_UNKNOWN", FieldOptions_OptionRetention2[FieldOptions_OptionRetention2.RETENTION_RUNTIME = 1] = "RETENTION_RUNTIME", FieldOptions_OptionRetention2[FieldOptions_OptionRetention2.RETENTION_SOURCE = 2] = "RETENTION_SOURCE";
})(FieldOptions_OptionRetention || (FieldOptions_OptionRetention = {}));
var FieldOptions_OptionTargetType;
(function(FieldOptions_OptionTargetType2) {
  FieldOptions_OptionTargetType2[FieldOptions_OptionTargetType2.TARGET_TYPE_UNKNOWN = 0] = "TARGET_TYPE_UNKNOWN", FieldOptions_OptionTargetType2[FieldOptions_OptionTargetType2.TARGET_TYPE_FILE = 1] = "TARGET_TYPE_FILE", FieldOptions_OptionTargetType2[FieldOptions_OptionTargetType2.TARGET_TYPE_EXTENSION_RANGE = 2] = "TARGET_TYPE_EXTENSION_RANGE", FieldOptions_OptionTargetType2[FieldOptions_OptionTargetType2.TARGET_TYPE_MESSAGE = 3] = "TARGET_TYPE_MESSAGE", FieldOptions_OptionTargetType2[FieldOptions_OptionTargetType2.TARGET_TYPE_FIELD = 4] = "TARGET_TYPE_FIELD", FieldOptions_OptionTargetType2[FieldOptions_OptionTargetType2.TARGET_TYPE_ONEOF = 5] = "TARGET_TYPE_ONEOF", FieldOptions_OptionTargetType2[FieldOptions_OptionTargetType2.TARGET_TYPE_ENUM = 6] = "TARGET_TYPE_ENUM", FieldOptions_OptionTargetType2[FieldOptions_OptionTargetType2.TARGET_TYPE_ENUM_ENTRY = 7] = "TARGET_TYPE_ENUM_ENTRY", FieldOptions_OptionTargetType2[FieldOptions_OptionTargetType2.TARGET_TYPE_SERVICE = 8] = "TARGET_TYPE_SERVICE", FieldOptions_OptionTargetType2[FieldOptions_OptionTargetType2.TARGET_TYPE_METHOD = 9] = "TARGET_TYPE_METHOD";
})(FieldOptions_OptionTargetType || (FieldOptions_OptionTargetType = {}));
var MethodOptions_IdempotencyLevel;
(function(MethodOptions_IdempotencyLevel2) {
  MethodOptions_IdempotencyLevel2[MethodOptions_IdempotencyLevel2.IDEMPOTENCY_UNKNOWN = 0] = "IDEMPOTENCY_UNKNOWN", MethodOptions_IdempotencyLevel2[MethodOptions_IdempotencyLevel2.NO_SIDE_EFFECTS = 1] = "NO_SIDE_EFFECTS", MethodOptions_IdempotencyLevel2[MethodOptions_IdempotencyLevel2.IDEMPOTENT = 2] = "IDEMPOTENT";
})(MethodOptions_IdempotencyLevel || (MethodOptions_IdempotencyLevel = {}));
var FeatureSet_VisibilityFeature_DefaultSymbolVisibility;
(function(FeatureSet_VisibilityFeature_DefaultSymbolVisibility2) {
  FeatureSet_VisibilityFeature_DefaultSymbolVisibility2[FeatureSet_VisibilityFeature_DefaultSymbolVisibility2.DEFAULT_SYMBOL_VISIBILITY_UNKNOWN = 0] = "DEFAULT_SYMBOL_VISIBILITY_UNKNOWN", FeatureSet_VisibilityFeature_DefaultSymbolVisibility2[FeatureSet_VisibilityFeature_DefaultSymbolVisibility2.EXPORT_ALL = 1] = "EXPORT_ALL", FeatureSet_VisibilityFeature_DefaultSymbolVisibility2[FeatureSet_VisibilityFeature_DefaultSymbolVisibility2.EXPORT_TOP_LEVEL = 2] = "EXPORT_TOP_LEVEL", FeatureSet_VisibilityFeature_DefaultSymbolVisibility2[FeatureSet_VisibilityFeature_DefaultSymbolVisibility2.LOCAL_ALL = 3] = "LOCAL_ALL", FeatureSet_VisibilityFeature_DefaultSymbolVisibility2[FeatureSet_VisibilityFeature_DefaultSymbolVisibility2.STRICT = 4] = "STRICT";
})(FeatureSet_VisibilityFeature_DefaultSymbolVisibility || (FeatureSet_VisibilityFeature_DefaultSymbolVisibility = {}));
var FeatureSet_FieldPresence;
(function(FeatureSet_FieldPresence2) {
  FeatureSet_FieldPresence2[FeatureSet_FieldPresence2.FIELD_PRESENCE_UNKNOWN = 0] = "FIELD_PRESENCE_UNKNOWN", FeatureSet_FieldPresence2[FeatureSet_FieldPresence2.EXPLICIT = 1] = "EXPLICIT", FeatureSet_FieldPresence2[FeatureSet_FieldPresence2.IMPLICIT = 2] = "IMPLICIT", FeatureSet_FieldPresence2[FeatureSet_FieldPresence2.LEGACY_REQUIRED = 3] = "LEGACY_REQUIRED";
})(FeatureSet_FieldPresence || (FeatureSet_FieldPresence = {}));
var FeatureSet_EnumType;
(function(FeatureSet_EnumType2) {
  FeatureSet_EnumType2[FeatureSet_EnumType2.ENUM_TYPE_UNKNOWN = 0] = "ENUM_TYPE_UNKNOWN", FeatureSet_EnumType2[FeatureSet_EnumType2.OPEN = 1] = "OPEN", FeatureSet_EnumType2[FeatureSet_EnumType2.CLOSED = 2] = "CLOSED";
})(FeatureSet_EnumType || (FeatureSet_EnumType = {}));
var FeatureSet_RepeatedFieldEncoding;
(function(FeatureSet_RepeatedFieldEncoding2) {
  FeatureSet_RepeatedFieldEncoding2[FeatureSet_RepeatedFieldEncoding2.REPEATED_FIELD_ENCODING_UNKNOWN = 0] = "REPEATED_FIELD_ENCODING_UNKNOWN", FeatureSet_RepeatedFieldEncoding2[FeatureSet_RepeatedFieldEncoding2.PACKED = 1] = "PACKED", FeatureSet_RepeatedFieldEncoding2[FeatureSet_RepeatedFieldEncoding2.EXPANDED = 2] = "EXPANDED";
})(FeatureSet_RepeatedFieldEncoding || (FeatureSet_RepeatedFieldEncoding = {}));
var FeatureSet_Utf8Validation;
(function(FeatureSet_Utf8Validation2) {
  FeatureSet_Utf8Validation2[FeatureSet_Utf8Validation2.UTF8_VALIDATION_UNKNOWN = 0] = "UTF8_VALIDATION_UNKNOWN", FeatureSet_Utf8Validation2[FeatureSet_Utf8Validation2.VERIFY = 2] = "VERIFY", FeatureSet_Utf8Validation2[FeatureSet_Utf8Validation2.NONE = 3] = "NONE";
})(FeatureSet_Utf8Validation || (FeatureSet_Utf8Validation = {}));
var FeatureSet_MessageEncoding;
(function(FeatureSet_MessageEncoding2) {
  FeatureSet_MessageEncoding2[FeatureSet_MessageEncoding2.MESSAGE_ENCODING_UNKNOWN = 0] = "MESSAGE_ENCODING_UNKNOWN", FeatureSet_MessageEncoding2[FeatureSet_MessageEncoding2.LENGTH_PREFIXED = 1] = "LENGTH_PREFIXED", FeatureSet_MessageEncoding2[FeatureSet_MessageEncoding2.DELIMITED = 2] = "DELIMITED";
})(FeatureSet_MessageEncoding || (FeatureSet_MessageEncoding = {}));
var FeatureSet_JsonFormat;
(function(FeatureSet_JsonFormat2) {
  FeatureSet_JsonFormat2[FeatureSet_JsonFormat2.JSON_FORMAT_UNKNOWN = 0] = "JSON_FORMAT_UNKNOWN", FeatureSet_JsonFormat2[FeatureSet_JsonFormat2.ALLOW = 1] = "ALLOW", FeatureSet_JsonFormat2[FeatureSet_JsonFormat2.LEGACY_BEST_EFFORT = 2] = "LEGACY_BEST_EFFORT";
})(FeatureSet_JsonFormat || (FeatureSet_JsonFormat = {}));
var FeatureSet_EnforceNamingStyle;
(function(FeatureSet_EnforceNamingStyle2) {
  FeatureSet_EnforceNamingStyle2[FeatureSet_EnforceNamingStyle2.ENFORCE_NAMING_STYLE_UNKNOWN = 0] = "ENFORCE_NAMING_STYLE_UNKNOWN", FeatureSet_EnforceNamingStyle2[FeatureSet_EnforceNamingStyle2.STYLE2024 = 1] = "STYLE2024", FeatureSet_EnforceNamingStyle2[FeatureSet_EnforceNamingStyle2.STYLE_LEGACY = 2] = "STYLE_LEGACY";
})(FeatureSet_EnforceNamingStyle || (FeatureSet_EnforceNamingStyle = {}));
var GeneratedCodeInfo_Annotation_Semantic;
(function(GeneratedCodeInfo_Annotation_Semantic2) {
  GeneratedCodeInfo_Annotation_Semantic2[GeneratedCodeInfo_Annotation_Semantic2.NONE = 0] = "NONE", GeneratedCodeInfo_Annotation_Semantic2[GeneratedCodeInfo_Annotation_Semantic2.SET = 1] = "SET", GeneratedCodeInfo_Annotation_Semantic2[GeneratedCodeInfo_Annotation_Semantic2.ALIAS = 2] = "ALIAS";
})(GeneratedCodeInfo_Annotation_Semantic || (GeneratedCodeInfo_Annotation_Semantic = {}));
var Edition;
(function(Edition2) {
  Edition2[Edition2.EDITION_UNKNOWN = 0] = "EDITION_UNKNOWN", Edition2[Edition2.EDITION_LEGACY = 900] = "EDITION_LEGACY", Edition2[Edition2.EDITION_PROTO2 = 998] = "EDITION_PROTO2", Edition2[Edition2.EDITION_PROTO3 = 999] = "EDITION_PROTO3", Edition2[Edition2.EDITION_2023 = 1e3] = "EDITION_2023", Edition2[Edition2.EDITION_2024 = 1001] = "EDITION_2024", Edition2[Edition2.EDITION_UNSTABLE = 9999] = "EDITION_UNSTABLE", Edition2[Edition2.EDITION_1_TEST_ONLY = 1] = "EDITION_1_TEST_ONLY", Edition2[Edition2.EDITION_2_TEST_ONLY = 2] = "EDITION_2_TEST_ONLY", Edition2[Edition2.EDITION_99997_TEST_ONLY = 99997] = "EDITION_99997_TEST_ONLY", Edition2[Edition2.EDITION_99998_TEST_ONLY = 99998] = "EDITION_99998_TEST_ONLY", Edition2[Edition2.EDITION_99999_TEST_ONLY = 99999] = "EDITION_99999_TEST_ONLY", Edition2[Edition2.EDITION_MAX = 2147483647] = "EDITION_MAX";
})(Edition || (Edition = {}));
var SymbolVisibility;
(function(SymbolVisibility2) {
  SymbolVisibility2[SymbolVisibility2.VISIBILITY_UNSET = 0] = "VISIBILITY_UNSET", SymbolVisibility2[SymbolVisibility2.VISIBILITY_LOCAL = 1] = "VISIBILITY_LOCAL", SymbolVisibility2[SymbolVisibility2.VISIBILITY_EXPORT = 2] = "VISIBILITY_EXPORT";
})(SymbolVisibility || (SymbolVisibility = {}));

// node_modules/@bufbuild/protobuf/dist/esm/from-binary.js
function makeReadContext(options) {
  return Object.assign(Object.assign({ readUnknownFields: !0, recursionLimit: 100 }, options), { depth: 0 });
}
function fromBinary(schema, bytes2, options) {
  let msg = reflect(schema, void 0, !1);
  return readMessage(msg, new BinaryReader(bytes2), makeReadContext(options), !1, bytes2.byteLength), msg.message;
}
function readMessage(message, reader2, ctx, delimited, lengthOrDelimitedFieldNo) {
  var _a;
  if (++ctx.depth > ctx.recursionLimit)
    throw new Error(`cannot decode ${message.desc} from binary: maximum recursion depth of ${ctx.recursionLimit} reached`);
  let end = delimited ? reader2.len : reader2.pos + lengthOrDelimitedFieldNo, fieldNo, wireType, unknownFields = (_a = message.getUnknown()) !== null && _a !== void 0 ? _a : [];
  for (; reader2.pos < end && ([fieldNo, wireType] = reader2.tag(), !(delimited && wireType == WireType.EndGroup)); ) {
    let field = message.findNumber(fieldNo);
    if (!field) {
      let recursionLimit = ctx.recursionLimit - ctx.depth, data = reader2.skip(wireType, fieldNo, recursionLimit);
      ctx.readUnknownFields && unknownFields.push({ no: fieldNo, wireType, data });
      continue;
    }
    readField(message, reader2, field, wireType, ctx);
  }
  if (delimited && (wireType != WireType.EndGroup || fieldNo !== lengthOrDelimitedFieldNo))
    throw new Error("invalid end group tag");
  unknownFields.length > 0 && message.setUnknown(unknownFields), ctx.depth--;
}
function readField(message, reader2, field, wireType, ctx) {
  var _a;
  switch (field.fieldKind) {
    case "scalar":
      message.set(field, readScalar(reader2, field.scalar, field.utf8Validation));
      break;
    case "enum":
      let val = readScalar(reader2, ScalarType.INT32);
      if (field.enum.open)
        message.set(field, val);
      else if (field.enum.values.some((v3) => v3.number === val))
        message.set(field, val);
      else if (ctx.readUnknownFields) {
        let bytes2 = [];
        varint32write(val, bytes2);
        let unknownFields = (_a = message.getUnknown()) !== null && _a !== void 0 ? _a : [];
        unknownFields.push({
          no: field.number,
          wireType,
          data: new Uint8Array(bytes2)
        }), message.setUnknown(unknownFields);
      }
      break;
    case "message":
      message.set(field, readMessageField(reader2, ctx, field, message.get(field)));
      break;
    case "list":
      readListField(reader2, wireType, message.get(field), ctx);
      break;
    case "map":
      readMapEntry(reader2, message.get(field), ctx);
      break;
  }
}
function readMapEntry(reader2, map, ctx) {
  let field = map.field(), key, val, len = reader2.uint32(), end = reader2.pos + len;
  for (; reader2.pos < end; ) {
    let [fieldNo] = reader2.tag();
    switch (fieldNo) {
      case 1:
        key = readScalar(reader2, field.mapKey, field.utf8Validation);
        break;
      case 2:
        switch (field.mapKind) {
          case "scalar":
            val = readScalar(reader2, field.scalar, field.utf8Validation);
            break;
          case "enum":
            val = reader2.int32();
            break;
          case "message":
            val = readMessageField(reader2, ctx, field);
            break;
        }
        break;
    }
  }
  if (key === void 0 && (key = scalarZeroValue(field.mapKey, !1)), val === void 0)
    switch (field.mapKind) {
      case "scalar":
        val = scalarZeroValue(field.scalar, !1);
        break;
      case "enum":
        val = field.enum.values[0].number;
        break;
      case "message":
        val = reflect(field.message, void 0, !1);
        break;
    }
  map.set(key, val);
}
function readListField(reader2, wireType, list2, ctx) {
  var _a;
  let field = list2.field();
  if (field.listKind === "message") {
    list2.add(readMessageField(reader2, ctx, field));
    return;
  }
  let scalarType = (_a = field.scalar) !== null && _a !== void 0 ? _a : ScalarType.INT32;
  if (!(wireType == WireType.LengthDelimited && scalarType != ScalarType.STRING && scalarType != ScalarType.BYTES)) {
    list2.add(readScalar(reader2, scalarType, field.utf8Validation));
    return;
  }
  let e3 = reader2.uint32() + reader2.pos;
  for (; reader2.pos < e3; )
    list2.add(readScalar(reader2, scalarType, field.utf8Validation));
}
function readMessageField(reader2, ctx, field, mergeMessage) {
  let delimited = field.delimitedEncoding, message = mergeMessage ?? reflect(field.message, void 0, !1);
  return readMessage(message, reader2, ctx, delimited, delimited ? field.number : reader2.uint32()), message;
}
function readScalar(reader2, type, validateUtf8 = !1) {
  switch (type) {
    case ScalarType.STRING:
      return reader2.string(validateUtf8);
    case ScalarType.BOOL:
      return reader2.bool();
    case ScalarType.DOUBLE:
      return reader2.double();
    case ScalarType.FLOAT:
      return reader2.float();
    case ScalarType.INT32:
      return reader2.int32();
    case ScalarType.INT64:
      return reader2.int64();
    case ScalarType.UINT64:
      return reader2.uint64();
    case ScalarType.FIXED64:
      return reader2.fixed64();
    case ScalarType.BYTES:
      return reader2.bytes();
    case ScalarType.FIXED32:
      return reader2.fixed32();
    case ScalarType.SFIXED32:
      return reader2.sfixed32();
    case ScalarType.SFIXED64:
      return reader2.sfixed64();
    case ScalarType.SINT64:
      return reader2.sint64();
    case ScalarType.UINT32:
      return reader2.uint32();
    case ScalarType.SINT32:
      return reader2.sint32();
  }
}

// node_modules/@bufbuild/protobuf/dist/esm/codegenv2/file.js
function fileDesc(b64, imports) {
  var _a;
  let root = fromBinary(FileDescriptorProtoSchema, base64Decode(b64));
  return root.messageType.forEach(restoreJsonNames), root.dependency = (_a = imports?.map((f4) => f4.proto.name)) !== null && _a !== void 0 ? _a : [], createFileRegistry(root, (protoFileName) => imports?.find((f4) => f4.proto.name === protoFileName)).getFile(root.name);
}

// node_modules/@bufbuild/protobuf/dist/esm/wkt/gen/google/protobuf/duration_pb.js
var file_google_protobuf_duration = /* @__PURE__ */ fileDesc("Ch5nb29nbGUvcHJvdG9idWYvZHVyYXRpb24ucHJvdG8SD2dvb2dsZS5wcm90b2J1ZiIqCghEdXJhdGlvbhIPCgdzZWNvbmRzGAEgASgDEg0KBW5hbm9zGAIgASgFQoMBChNjb20uZ29vZ2xlLnByb3RvYnVmQg1EdXJhdGlvblByb3RvUAFaMWdvb2dsZS5nb2xhbmcub3JnL3Byb3RvYnVmL3R5cGVzL2tub3duL2R1cmF0aW9ucGL4AQGiAgNHUEKqAh5Hb29nbGUuUHJvdG9idWYuV2VsbEtub3duVHlwZXNiBnByb3RvMw");

// node_modules/@bufbuild/protobuf/dist/esm/wkt/gen/google/protobuf/any_pb.js
var file_google_protobuf_any = /* @__PURE__ */ fileDesc("Chlnb29nbGUvcHJvdG9idWYvYW55LnByb3RvEg9nb29nbGUucHJvdG9idWYiJgoDQW55EhAKCHR5cGVfdXJsGAEgASgJEg0KBXZhbHVlGAIgASgMQnYKE2NvbS5nb29nbGUucHJvdG9idWZCCEFueVByb3RvUAFaLGdvb2dsZS5nb2xhbmcub3JnL3Byb3RvYnVmL3R5cGVzL2tub3duL2FueXBiogIDR1BCqgIeR29vZ2xlLlByb3RvYnVmLldlbGxLbm93blR5cGVzYgZwcm90bzM"), AnySchema = /* @__PURE__ */ messageDesc(file_google_protobuf_any, 0);

// node_modules/@bufbuild/protobuf/dist/esm/to-binary.js
var LEGACY_REQUIRED2 = 3, writeDefaults = {
  writeUnknownFields: !0
};
function makeWriteOptions(options) {
  return options ? Object.assign(Object.assign({}, writeDefaults), options) : writeDefaults;
}
function toBinary(schema, message, options) {
  return writeFields(new BinaryWriter(), makeWriteOptions(options), reflect(schema, message)).finish();
}
function writeFields(writer, opts, msg) {
  var _a;
  for (let f4 of msg.sortedFields) {
    if (!msg.isSet(f4)) {
      if (f4.presence == LEGACY_REQUIRED2)
        throw new Error(`cannot encode ${f4} to binary: required field not set`);
      continue;
    }
    writeField(writer, opts, msg, f4);
  }
  if (opts.writeUnknownFields)
    for (let { no, wireType, data } of (_a = msg.getUnknown()) !== null && _a !== void 0 ? _a : [])
      writer.tag(no, wireType).raw(data);
  return writer;
}
function writeField(writer, opts, msg, field) {
  var _a;
  switch (field.fieldKind) {
    case "scalar":
    case "enum":
      writeScalar(writer, msg.desc.typeName, field.name, (_a = field.scalar) !== null && _a !== void 0 ? _a : ScalarType.INT32, field.number, msg.get(field));
      break;
    case "list":
      writeListField(writer, opts, field, msg.get(field));
      break;
    case "message":
      writeMessageField(writer, opts, field, msg.get(field));
      break;
    case "map":
      for (let [key, val] of msg.get(field))
        writeMapEntry(writer, opts, field, key, val);
      break;
  }
}
function writeScalar(writer, msgName, fieldName, scalarType, fieldNo, value) {
  writeScalarValue(writer.tag(fieldNo, writeTypeOfScalar(scalarType)), msgName, fieldName, scalarType, value);
}
function writeMessageField(writer, opts, field, message) {
  field.delimitedEncoding ? writeFields(writer.tag(field.number, WireType.StartGroup), opts, message).tag(field.number, WireType.EndGroup) : writeFields(writer.tag(field.number, WireType.LengthDelimited).fork(), opts, message).join();
}
function writeListField(writer, opts, field, list2) {
  var _a;
  if (field.listKind == "message") {
    for (let item of list2)
      writeMessageField(writer, opts, field, item);
    return;
  }
  let scalarType = (_a = field.scalar) !== null && _a !== void 0 ? _a : ScalarType.INT32;
  if (field.packed) {
    if (!list2.size)
      return;
    writer.tag(field.number, WireType.LengthDelimited).fork();
    for (let item of list2)
      writeScalarValue(writer, field.parent.typeName, field.name, scalarType, item);
    writer.join();
    return;
  }
  for (let item of list2)
    writeScalar(writer, field.parent.typeName, field.name, scalarType, field.number, item);
}
function writeMapEntry(writer, opts, field, key, value) {
  var _a;
  switch (writer.tag(field.number, WireType.LengthDelimited).fork(), writeScalar(writer, field.parent.typeName, field.name, field.mapKey, 1, key), field.mapKind) {
    case "scalar":
    case "enum":
      writeScalar(writer, field.parent.typeName, field.name, (_a = field.scalar) !== null && _a !== void 0 ? _a : ScalarType.INT32, 2, value);
      break;
    case "message":
      writeFields(writer.tag(2, WireType.LengthDelimited).fork(), opts, value).join();
      break;
  }
  writer.join();
}
function writeScalarValue(writer, msgName, fieldName, type, value) {
  try {
    switch (type) {
      case ScalarType.STRING:
        writer.string(value);
        break;
      case ScalarType.BOOL:
        writer.bool(value);
        break;
      case ScalarType.DOUBLE:
        writer.double(value);
        break;
      case ScalarType.FLOAT:
        writer.float(value);
        break;
      case ScalarType.INT32:
        writer.int32(value);
        break;
      case ScalarType.INT64:
        writer.int64(value);
        break;
      case ScalarType.UINT64:
        writer.uint64(value);
        break;
      case ScalarType.FIXED64:
        writer.fixed64(value);
        break;
      case ScalarType.BYTES:
        writer.bytes(value);
        break;
      case ScalarType.FIXED32:
        writer.fixed32(value);
        break;
      case ScalarType.SFIXED32:
        writer.sfixed32(value);
        break;
      case ScalarType.SFIXED64:
        writer.sfixed64(value);
        break;
      case ScalarType.SINT64:
        writer.sint64(value);
        break;
      case ScalarType.UINT32:
        writer.uint32(value);
        break;
      case ScalarType.SINT32:
        writer.sint32(value);
        break;
    }
  } catch (e3) {
    throw e3 instanceof Error ? new Error(`cannot encode field ${msgName}.${fieldName} to binary: ${e3.message}`) : e3;
  }
}
function writeTypeOfScalar(type) {
  switch (type) {
    case ScalarType.BYTES:
    case ScalarType.STRING:
      return WireType.LengthDelimited;
    case ScalarType.DOUBLE:
    case ScalarType.FIXED64:
    case ScalarType.SFIXED64:
      return WireType.Bit64;
    case ScalarType.FIXED32:
    case ScalarType.SFIXED32:
    case ScalarType.FLOAT:
      return WireType.Bit32;
    default:
      return WireType.Varint;
  }
}

// node_modules/@bufbuild/protobuf/dist/esm/wkt/any.js
function anyPack(schema, message, into) {
  let ret = !1;
  return into || (into = create(AnySchema), ret = !0), into.value = toBinary(schema, message), into.typeUrl = typeNameToUrl(message.$typeName), ret ? into : void 0;
}
function anyIs(any, descOrTypeName) {
  if (any.typeUrl === "")
    return !1;
  let want = typeof descOrTypeName == "string" ? descOrTypeName : descOrTypeName.typeName, got = typeUrlToName(any.typeUrl);
  return want === got;
}
function anyUnpack(any, registryOrMessageDesc) {
  if (any.typeUrl === "")
    return;
  let desc = registryOrMessageDesc.kind == "message" ? registryOrMessageDesc : registryOrMessageDesc.getMessage(typeUrlToName(any.typeUrl));
  if (!(!desc || !anyIs(any, desc)))
    return fromBinary(desc, any.value);
}
function typeNameToUrl(name) {
  return `type.googleapis.com/${name}`;
}
function typeUrlToName(url) {
  let slash = url.lastIndexOf("/"), name = slash >= 0 ? url.substring(slash + 1) : url;
  if (!name.length)
    throw new Error(`invalid type url: ${url}`);
  return name;
}

// node_modules/@bufbuild/protobuf/dist/esm/wkt/gen/google/protobuf/struct_pb.js
var file_google_protobuf_struct = /* @__PURE__ */ fileDesc("Chxnb29nbGUvcHJvdG9idWYvc3RydWN0LnByb3RvEg9nb29nbGUucHJvdG9idWYihAEKBlN0cnVjdBIzCgZmaWVsZHMYASADKAsyIy5nb29nbGUucHJvdG9idWYuU3RydWN0LkZpZWxkc0VudHJ5GkUKC0ZpZWxkc0VudHJ5EgsKA2tleRgBIAEoCRIlCgV2YWx1ZRgCIAEoCzIWLmdvb2dsZS5wcm90b2J1Zi5WYWx1ZToCOAEi6gEKBVZhbHVlEjAKCm51bGxfdmFsdWUYASABKA4yGi5nb29nbGUucHJvdG9idWYuTnVsbFZhbHVlSAASFgoMbnVtYmVyX3ZhbHVlGAIgASgBSAASFgoMc3RyaW5nX3ZhbHVlGAMgASgJSAASFAoKYm9vbF92YWx1ZRgEIAEoCEgAEi8KDHN0cnVjdF92YWx1ZRgFIAEoCzIXLmdvb2dsZS5wcm90b2J1Zi5TdHJ1Y3RIABIwCgpsaXN0X3ZhbHVlGAYgASgLMhouZ29vZ2xlLnByb3RvYnVmLkxpc3RWYWx1ZUgAQgYKBGtpbmQiMwoJTGlzdFZhbHVlEiYKBnZhbHVlcxgBIAMoCzIWLmdvb2dsZS5wcm90b2J1Zi5WYWx1ZSobCglOdWxsVmFsdWUSDgoKTlVMTF9WQUxVRRAAQn8KE2NvbS5nb29nbGUucHJvdG9idWZCC1N0cnVjdFByb3RvUAFaL2dvb2dsZS5nb2xhbmcub3JnL3Byb3RvYnVmL3R5cGVzL2tub3duL3N0cnVjdHBi+AEBogIDR1BCqgIeR29vZ2xlLlByb3RvYnVmLldlbGxLbm93blR5cGVzYgZwcm90bzM"), StructSchema = /* @__PURE__ */ messageDesc(file_google_protobuf_struct, 0), ValueSchema = /* @__PURE__ */ messageDesc(file_google_protobuf_struct, 1), ListValueSchema = /* @__PURE__ */ messageDesc(file_google_protobuf_struct, 2), NullValue;
(function(NullValue2) {
  NullValue2[NullValue2.NULL_VALUE = 0] = "NULL_VALUE";
})(NullValue || (NullValue = {}));

// node_modules/@bufbuild/protobuf/dist/esm/extensions.js
function getExtension(message, extension, options) {
  assertExtendee(extension, message);
  let ufs = filterUnknownFields(message.$unknown, extension), [container, field, get] = createExtensionContainer(extension), ctx = makeReadContext(options);
  for (let uf of ufs)
    readField(container, new BinaryReader(uf.data), field, uf.wireType, ctx);
  return get();
}
function setExtension(message, extension, value) {
  var _a;
  assertExtendee(extension, message);
  let ufs = ((_a = message.$unknown) !== null && _a !== void 0 ? _a : []).filter((uf) => uf.no !== extension.number), [container, field] = createExtensionContainer(extension, value), writer = new BinaryWriter();
  writeField(writer, { writeUnknownFields: !0 }, container, field);
  let reader2 = new BinaryReader(writer.finish());
  for (; reader2.pos < reader2.len; ) {
    let [no, wireType] = reader2.tag(), data = reader2.skip(wireType, no);
    ufs.push({ no, wireType, data });
  }
  message.$unknown = ufs;
}
function filterUnknownFields(unknownFields, extension) {
  if (unknownFields === void 0)
    return [];
  if (extension.fieldKind === "enum" || extension.fieldKind === "scalar") {
    for (let i3 = unknownFields.length - 1; i3 >= 0; --i3)
      if (unknownFields[i3].no == extension.number)
        return [unknownFields[i3]];
    return [];
  }
  return unknownFields.filter((uf) => uf.no === extension.number);
}
function createExtensionContainer(extension, value) {
  let localName = extension.typeName, field = Object.assign(Object.assign({}, extension), { kind: "field", parent: extension.extendee, localName }), desc = Object.assign(Object.assign({}, extension.extendee), { fields: [field], members: [field], oneofs: [] }), container = create(desc, value !== void 0 ? { [localName]: value } : void 0);
  return [
    reflect(desc, container),
    field,
    () => {
      let value2 = container[localName];
      if (value2 === void 0) {
        let desc2 = extension.message;
        return isWrapperDesc(desc2) ? scalarZeroValue(desc2.fields[0].scalar, desc2.fields[0].longAsString) : create(desc2);
      }
      return value2;
    }
  ];
}
function assertExtendee(extension, message) {
  if (extension.extendee.typeName != message.$typeName)
    throw new Error(`extension ${extension.typeName} can only be applied to message ${extension.extendee.typeName}`);
}

// node_modules/@bufbuild/protobuf/dist/esm/to-json.js
var LEGACY_REQUIRED3 = 3, IMPLICIT4 = 2, jsonWriteDefaults = {
  alwaysEmitImplicit: !1,
  enumAsInteger: !1,
  useProtoFieldName: !1
};
function makeWriteOptions2(options) {
  return options ? Object.assign(Object.assign({}, jsonWriteDefaults), options) : jsonWriteDefaults;
}
function toJson(schema, message, options) {
  return reflectToJson(reflect(schema, message), makeWriteOptions2(options));
}
function toJsonString(schema, message, options) {
  var _a;
  let jsonValue = toJson(schema, message, options);
  return JSON.stringify(jsonValue, null, (_a = options?.prettySpaces) !== null && _a !== void 0 ? _a : 0);
}
function reflectToJson(msg, opts) {
  var _a;
  let wktJson = tryWktToJson(msg, opts);
  if (wktJson !== void 0)
    return wktJson;
  let json = {};
  for (let f4 of msg.sortedFields) {
    if (!msg.isSet(f4)) {
      if (f4.presence == LEGACY_REQUIRED3)
        throw new Error(`cannot encode ${f4} to JSON: required field not set`);
      if (!opts.alwaysEmitImplicit || f4.presence !== IMPLICIT4)
        continue;
    }
    let jsonValue = fieldToJson(f4, msg.get(f4), opts);
    jsonValue !== void 0 && (json[jsonName(f4, opts)] = jsonValue);
  }
  if (opts.registry) {
    let tagSeen = /* @__PURE__ */ new Set();
    for (let { no } of (_a = msg.getUnknown()) !== null && _a !== void 0 ? _a : [])
      if (!tagSeen.has(no)) {
        tagSeen.add(no);
        let extension = opts.registry.getExtensionFor(msg.desc, no);
        if (!extension)
          continue;
        let value = getExtension(msg.message, extension), [container, field] = createExtensionContainer(extension, value), jsonValue = fieldToJson(field, container.get(field), opts);
        jsonValue !== void 0 && (json[extension.jsonName] = jsonValue);
      }
  }
  return json;
}
function fieldToJson(f4, val, opts) {
  switch (f4.fieldKind) {
    case "scalar":
      return scalarToJson(f4, val);
    case "message":
      return reflectToJson(val, opts);
    case "enum":
      return enumToJsonInternal(f4.enum, val, opts.enumAsInteger);
    case "list":
      return listToJson(val, opts);
    case "map":
      return mapToJson(val, opts);
  }
}
function mapToJson(map, opts) {
  let f4 = map.field(), jsonObj = {};
  switch (f4.mapKind) {
    case "scalar":
      for (let [entryKey, entryValue] of map)
        jsonObj[entryKey] = scalarToJson(f4, entryValue);
      break;
    case "message":
      for (let [entryKey, entryValue] of map)
        jsonObj[entryKey] = reflectToJson(entryValue, opts);
      break;
    case "enum":
      for (let [entryKey, entryValue] of map)
        jsonObj[entryKey] = enumToJsonInternal(f4.enum, entryValue, opts.enumAsInteger);
      break;
  }
  return opts.alwaysEmitImplicit || map.size > 0 ? jsonObj : void 0;
}
function listToJson(list2, opts) {
  let f4 = list2.field(), jsonArr = [];
  switch (f4.listKind) {
    case "scalar":
      for (let item of list2)
        jsonArr.push(scalarToJson(f4, item));
      break;
    case "enum":
      for (let item of list2)
        jsonArr.push(enumToJsonInternal(f4.enum, item, opts.enumAsInteger));
      break;
    case "message":
      for (let item of list2)
        jsonArr.push(reflectToJson(item, opts));
      break;
  }
  return opts.alwaysEmitImplicit || jsonArr.length > 0 ? jsonArr : void 0;
}
function enumToJsonInternal(desc, value, enumAsInteger) {
  var _a;
  if (typeof value != "number")
    throw new Error(`cannot encode ${desc} to JSON: expected number, got ${formatVal(value)}`);
  if (desc.typeName == "google.protobuf.NullValue")
    return null;
  if (enumAsInteger)
    return value;
  let val = desc.value[value];
  return (_a = val?.name) !== null && _a !== void 0 ? _a : value;
}
function scalarToJson(field, value) {
  var _a, _b, _c, _d, _e, _f;
  switch (field.scalar) {
    // int32, fixed32, uint32: JSON value will be a decimal number. Either numbers or strings are accepted.
    case ScalarType.INT32:
    case ScalarType.SFIXED32:
    case ScalarType.SINT32:
    case ScalarType.FIXED32:
    case ScalarType.UINT32:
      if (typeof value != "number")
        throw new Error(`cannot encode ${field} to JSON: ${(_a = checkField(field, value)) === null || _a === void 0 ? void 0 : _a.message}`);
      return value;
    // float, double: JSON value will be a number or one of the special string values "NaN", "Infinity", and "-Infinity".
    // Either numbers or strings are accepted. Exponent notation is also accepted.
    case ScalarType.FLOAT:
    case ScalarType.DOUBLE:
      if (typeof value != "number")
        throw new Error(`cannot encode ${field} to JSON: ${(_b = checkField(field, value)) === null || _b === void 0 ? void 0 : _b.message}`);
      return Number.isNaN(value) ? "NaN" : value === Number.POSITIVE_INFINITY ? "Infinity" : value === Number.NEGATIVE_INFINITY ? "-Infinity" : value;
    // string:
    case ScalarType.STRING:
      if (typeof value != "string")
        throw new Error(`cannot encode ${field} to JSON: ${(_c = checkField(field, value)) === null || _c === void 0 ? void 0 : _c.message}`);
      return value;
    // bool:
    case ScalarType.BOOL:
      if (typeof value != "boolean")
        throw new Error(`cannot encode ${field} to JSON: ${(_d = checkField(field, value)) === null || _d === void 0 ? void 0 : _d.message}`);
      return value;
    // JSON value will be a decimal string. Either numbers or strings are accepted.
    case ScalarType.UINT64:
    case ScalarType.FIXED64:
    case ScalarType.INT64:
    case ScalarType.SFIXED64:
    case ScalarType.SINT64:
      if (typeof value == "bigint" || typeof value == "string" || typeof value == "number" && Number.isInteger(value))
        return value.toString();
      throw new Error(`cannot encode ${field} to JSON: ${(_e = checkField(field, value)) === null || _e === void 0 ? void 0 : _e.message}`);
    // bytes: JSON value will be the data encoded as a string using standard base64 encoding with paddings.
    // Either standard or URL-safe base64 encoding with/without paddings are accepted.
    case ScalarType.BYTES:
      if (value instanceof Uint8Array)
        return base64Encode(value);
      throw new Error(`cannot encode ${field} to JSON: ${(_f = checkField(field, value)) === null || _f === void 0 ? void 0 : _f.message}`);
  }
}
function jsonName(f4, opts) {
  return opts.useProtoFieldName ? f4.name : f4.jsonName;
}
function tryWktToJson(msg, opts) {
  if (msg.desc.typeName.startsWith("google.protobuf."))
    switch (msg.desc.typeName) {
      case "google.protobuf.Any":
        return anyToJson(msg.message, opts);
      case "google.protobuf.Timestamp":
        return timestampToJson(msg.message);
      case "google.protobuf.Duration":
        return durationToJson(msg.message);
      case "google.protobuf.FieldMask":
        return fieldMaskToJson(msg.message);
      case "google.protobuf.Struct":
        return structToJson(msg.message);
      case "google.protobuf.Value":
        return valueToJson(msg.message);
      case "google.protobuf.ListValue":
        return listValueToJson(msg.message);
      default:
        if (isWrapperDesc(msg.desc)) {
          let valueField = msg.desc.fields[0];
          return scalarToJson(valueField, msg.get(valueField));
        }
        return;
    }
}
function anyToJson(val, opts) {
  if (val.typeUrl === "")
    return {};
  let { registry } = opts, message, desc;
  if (registry && (message = anyUnpack(val, registry), message && (desc = registry.getMessage(message.$typeName))), !desc || !message)
    throw new Error(`cannot encode message ${val.$typeName} to JSON: "${val.typeUrl}" is not in the type registry`);
  let reflected = reflect(desc, message), json = hasCustomJsonRepresentation(desc) ? { value: tryWktToJson(reflected, opts) } : reflectToJson(reflected, opts);
  return json["@type"] = val.typeUrl, json;
}
function durationToJson(val) {
  let seconds2 = Number(val.seconds), nanos = val.nanos;
  if (seconds2 > 315576e6 || seconds2 < -315576e6)
    throw new Error(`cannot encode message ${val.$typeName} to JSON: value out of range`);
  if (seconds2 > 0 && nanos < 0 || seconds2 < 0 && nanos > 0)
    throw new Error(`cannot encode message ${val.$typeName} to JSON: nanos sign must match seconds sign`);
  let text2 = val.seconds.toString();
  if (nanos !== 0) {
    let nanosStr = Math.abs(nanos).toString();
    nanosStr = "0".repeat(9 - nanosStr.length) + nanosStr, nanosStr.substring(3) === "000000" ? nanosStr = nanosStr.substring(0, 3) : nanosStr.substring(6) === "000" && (nanosStr = nanosStr.substring(0, 6)), text2 += "." + nanosStr, nanos < 0 && seconds2 == 0 && (text2 = "-" + text2);
  }
  return text2 + "s";
}
function fieldMaskToJson(val) {
  return val.paths.map((p3) => {
    if (protoSnakeCase(protoCamelCase(p3)) !== p3)
      throw new Error(`cannot encode message ${val.$typeName} to JSON: lowerCamelCase of path name "${p3}" is irreversible`);
    return protoCamelCase(p3);
  }).join(",");
}
function structToJson(val) {
  let json = {};
  for (let [k2, v3] of Object.entries(val.fields))
    json[k2] = valueToJson(v3);
  return json;
}
function valueToJson(val) {
  switch (val.kind.case) {
    case "nullValue":
      return null;
    case "numberValue":
      if (!Number.isFinite(val.kind.value))
        throw new Error(`${val.$typeName} cannot be NaN or Infinity`);
      return val.kind.value;
    case "boolValue":
      return val.kind.value;
    case "stringValue":
      return val.kind.value;
    case "structValue":
      return structToJson(val.kind.value);
    case "listValue":
      return listValueToJson(val.kind.value);
    default:
      throw new Error(`${val.$typeName} must have a value`);
  }
}
function listValueToJson(val) {
  return val.values.map(valueToJson);
}
function timestampToJson(val) {
  let ms = Number(val.seconds) * 1e3;
  if (ms < Date.parse("0001-01-01T00:00:00Z") || ms > Date.parse("9999-12-31T23:59:59Z"))
    throw new Error(`cannot encode message ${val.$typeName} to JSON: must be from 0001-01-01T00:00:00Z to 9999-12-31T23:59:59Z inclusive`);
  if (val.nanos < 0)
    throw new Error(`cannot encode message ${val.$typeName} to JSON: nanos must not be negative`);
  if (val.nanos > 999999999)
    throw new Error(`cannot encode message ${val.$typeName} to JSON: nanos must not be greater than 99999999`);
  let z3 = "Z";
  if (val.nanos > 0) {
    let nanosStr = (val.nanos + 1e9).toString().substring(1);
    nanosStr.substring(3) === "000000" ? z3 = "." + nanosStr.substring(0, 3) + "Z" : nanosStr.substring(6) === "000" ? z3 = "." + nanosStr.substring(0, 6) + "Z" : z3 = "." + nanosStr + "Z";
  }
  return new Date(ms).toISOString().replace(".000Z", z3);
}

// node_modules/@bufbuild/protobuf/dist/esm/from-json.js
function makeReadContext2(options) {
  return Object.assign(Object.assign({ ignoreUnknownFields: !1, recursionLimit: 100 }, options), { depth: 0 });
}
function fromJsonString(schema, json, options) {
  return fromJson(schema, parseJsonString(json, schema.typeName), options);
}
function fromJson(schema, json, options) {
  let msg = reflect(schema);
  try {
    readMessage2(msg, json, makeReadContext2(options));
  } catch (e3) {
    throw isFieldError(e3) ? new Error(`cannot decode ${e3.field()} from JSON: ${e3.message}`, {
      cause: e3
    }) : e3;
  }
  return msg.message;
}
var messageJsonFields = /* @__PURE__ */ new WeakMap();
function getJsonField(desc, jsonKey) {
  var _a;
  if (!messageJsonFields.has(desc)) {
    let jsonNames = /* @__PURE__ */ new Map();
    for (let field of desc.fields)
      jsonNames.set(field.name, field).set(field.jsonName, field);
    messageJsonFields.set(desc, jsonNames);
  }
  return (_a = messageJsonFields.get(desc)) === null || _a === void 0 ? void 0 : _a.get(jsonKey);
}
function readMessage2(msg, json, ctx) {
  var _a;
  if (++ctx.depth > ctx.recursionLimit)
    throw new Error(`cannot decode ${msg.desc} from JSON: maximum recursion depth of ${ctx.recursionLimit} reached`);
  if (tryWktFromJson(msg, json, ctx)) {
    ctx.depth--;
    return;
  }
  if (json == null || Array.isArray(json) || typeof json != "object")
    throw new Error(`cannot decode ${msg.desc} from JSON: ${formatVal(json)}`);
  let oneofSeen = /* @__PURE__ */ new Map(), fieldSeen = /* @__PURE__ */ new Set();
  for (let [jsonKey, jsonValue] of Object.entries(json)) {
    let field = getJsonField(msg.desc, jsonKey);
    if (field) {
      if (fieldSeen.has(field))
        throw new FieldError(field, "set multiple times");
      if (fieldSeen.add(field), field.oneof && jsonValue === null && field.fieldKind == "scalar")
        continue;
      if (field.oneof) {
        let seen = oneofSeen.get(field.oneof);
        if (seen !== void 0)
          throw new FieldError(field.oneof, `oneof set multiple times by ${seen.name} and ${field.name}`);
        oneofSeen.set(field.oneof, field);
      }
      readField2(msg, field, jsonValue, ctx);
    } else {
      let extension;
      if (jsonKey.startsWith("[") && jsonKey.endsWith("]") && // biome-ignore lint/suspicious/noAssignInExpressions: no
      (extension = (_a = ctx.registry) === null || _a === void 0 ? void 0 : _a.getExtension(jsonKey.substring(1, jsonKey.length - 1))) && extension.extendee.typeName === msg.desc.typeName) {
        let [container, field2, get] = createExtensionContainer(extension);
        readField2(container, field2, jsonValue, ctx), setExtension(msg.message, extension, get());
      }
      if (!extension && !ctx.ignoreUnknownFields)
        throw new Error(`cannot decode ${msg.desc} from JSON: key "${jsonKey}" is unknown`);
    }
  }
  ctx.depth--;
}
function readField2(msg, field, json, ctx) {
  switch (field.fieldKind) {
    case "scalar":
      readScalarField(msg, field, json);
      break;
    case "enum":
      readEnumField(msg, field, json, ctx);
      break;
    case "message":
      readMessageField2(msg, field, json, ctx);
      break;
    case "list":
      readListField2(msg.get(field), json, ctx);
      break;
    case "map":
      readMapField(msg.get(field), json, ctx);
      break;
  }
}
function readListOrMapItem(field, json, ctx) {
  if (field.scalar && json !== null)
    return scalarFromJson(field, json);
  if (field.message && !isResetSentinelNullValue(field, json)) {
    let msgValue = reflect(field.message);
    return readMessage2(msgValue, json, ctx), msgValue;
  }
  if (field.enum && !isResetSentinelNullValue(field, json))
    return readEnum(field.enum, json, ctx.ignoreUnknownFields);
  throw new FieldError(field, `${field.fieldKind === "list" ? "list item" : "map value"} must not be null`);
}
function readMapField(map, json, ctx) {
  if (json === null)
    return;
  let field = map.field();
  if (typeof json != "object" || Array.isArray(json))
    throw new FieldError(field, "expected object, got " + formatVal(json));
  let seen = /* @__PURE__ */ new Set();
  for (let [jsonMapKey, jsonMapValue] of Object.entries(json)) {
    let key = mapKeyFromJson(field.mapKey, jsonMapKey);
    if (seen.has(key))
      throw new FieldError(field, `duplicate map key "${jsonMapKey}"`);
    seen.add(key);
    let value = readListOrMapItem(field, jsonMapValue, ctx);
    value !== tokenIgnoredUnknownEnum && map.set(key, value);
  }
}
function readListField2(list2, json, ctx) {
  if (json === null)
    return;
  let field = list2.field();
  if (!Array.isArray(json))
    throw new FieldError(field, "expected Array, got " + formatVal(json));
  for (let jsonItem of json) {
    let value = readListOrMapItem(field, jsonItem, ctx);
    value !== tokenIgnoredUnknownEnum && list2.add(value);
  }
}
function readMessageField2(msg, field, json, ctx) {
  if (isResetSentinelNullValue(field, json)) {
    msg.clear(field);
    return;
  }
  let msgValue = msg.isSet(field) ? msg.get(field) : reflect(field.message);
  readMessage2(msgValue, json, ctx), msg.set(field, msgValue);
}
function readEnumField(msg, field, json, ctx) {
  if (isResetSentinelNullValue(field, json)) {
    msg.clear(field);
    return;
  }
  let enumValue = readEnum(field.enum, json, ctx.ignoreUnknownFields);
  enumValue !== tokenIgnoredUnknownEnum && msg.set(field, enumValue);
}
function readScalarField(msg, field, json) {
  json === null ? msg.clear(field) : msg.set(field, scalarFromJson(field, json));
}
function isResetSentinelNullValue(field, json) {
  var _a, _b;
  return json === null && ((_a = field.message) === null || _a === void 0 ? void 0 : _a.typeName) != "google.protobuf.Value" && ((_b = field.enum) === null || _b === void 0 ? void 0 : _b.typeName) != "google.protobuf.NullValue";
}
var tokenIgnoredUnknownEnum = /* @__PURE__ */ Symbol();
function readEnum(desc, json, ignoreUnknownFields) {
  if (json === null)
    return desc.values[0].number;
  switch (typeof json) {
    case "number":
      if (Number.isInteger(json))
        return json;
      break;
    case "string":
      let value = desc.values.find((ev) => ev.name === json);
      if (value !== void 0)
        return value.number;
      if (ignoreUnknownFields)
        return tokenIgnoredUnknownEnum;
      break;
  }
  throw new Error(`cannot decode ${desc} from JSON: ${formatVal(json)}`);
}
function scalarFromJson(field, json) {
  switch (field.scalar) {
    // float, double: JSON value will be a number or one of the special string values "NaN", "Infinity", and "-Infinity".
    // Either numbers or strings are accepted. Exponent notation is also accepted.
    case ScalarType.DOUBLE:
    case ScalarType.FLOAT:
      if (json === "NaN")
        return NaN;
      if (json === "Infinity")
        return Number.POSITIVE_INFINITY;
      if (json === "-Infinity")
        return Number.NEGATIVE_INFINITY;
      if (typeof json == "number") {
        if (Number.isNaN(json))
          throw new FieldError(field, "unexpected NaN number");
        if (!Number.isFinite(json))
          throw new FieldError(field, "unexpected infinite number");
        break;
      }
      if (typeof json == "string") {
        if (json === "" || json.trim().length !== json.length)
          break;
        let float = Number(json);
        if (!Number.isFinite(float))
          break;
        return float;
      }
      break;
    // int32, fixed32, uint32: JSON value will be a decimal number. Either numbers or strings are accepted.
    case ScalarType.INT32:
    case ScalarType.FIXED32:
    case ScalarType.SFIXED32:
    case ScalarType.SINT32:
    case ScalarType.UINT32:
      return int32FromJson(json);
    // bytes: JSON value will be the data encoded as a string using standard base64 encoding with paddings.
    // Either standard or URL-safe base64 encoding with/without paddings are accepted.
    case ScalarType.BYTES:
      if (typeof json == "string") {
        if (json === "")
          return new Uint8Array(0);
        try {
          return base64Decode(json);
        } catch (e3) {
          let message = e3 instanceof Error ? e3.message : String(e3);
          throw new FieldError(field, message);
        }
      }
      break;
  }
  return json;
}
function mapKeyFromJson(type, jsonString) {
  switch (type) {
    case ScalarType.BOOL:
      switch (jsonString) {
        case "true":
          return !0;
        case "false":
          return !1;
      }
      return jsonString;
    case ScalarType.INT32:
    case ScalarType.FIXED32:
    case ScalarType.UINT32:
    case ScalarType.SFIXED32:
    case ScalarType.SINT32:
      return int32FromJson(jsonString);
    case ScalarType.INT64:
    case ScalarType.SINT64:
    case ScalarType.SFIXED64:
    case ScalarType.UINT64:
    case ScalarType.FIXED64:
      return /^-?0+$/.test(jsonString) ? "0" : jsonString.replace(/^(-?)0+(?=\d)/, "$1");
    default:
      return jsonString;
  }
}
function int32FromJson(json) {
  if (typeof json == "string") {
    if (json === "" || json.trim().length !== json.length)
      return json;
    let num = Number(json);
    return Number.isNaN(num) ? json : num;
  }
  return json;
}
function parseJsonString(jsonString, typeName2) {
  let json;
  try {
    json = JSON.parse(jsonString);
  } catch (e3) {
    let message = e3 instanceof Error ? e3.message : String(e3);
    throw new Error(
      `cannot decode message ${typeName2} from JSON: ${message}`,
      // @ts-expect-error we use the ES2022 error CTOR option "cause" for better stack traces
      { cause: e3 }
    );
  }
  return checkDuplicateKeys(jsonString, typeName2), json;
}
function checkDuplicateKeys(jsonString, typeName2) {
  let stack = [], expectKey = !1, i3 = 0;
  for (; i3 < jsonString.length; )
    switch (jsonString[i3]) {
      case "{":
        stack.push(/* @__PURE__ */ new Set()), expectKey = !0, i3++;
        break;
      case "[":
        stack.push(null), expectKey = !1, i3++;
        break;
      case "}":
      case "]":
        stack.pop(), expectKey = !1, i3++;
        break;
      case ",":
        expectKey = stack[stack.length - 1] != null, i3++;
        break;
      case ":":
        expectKey = !1, i3++;
        break;
      case '"': {
        let open = i3++, escaped = !1;
        for (; i3 < jsonString.length; ) {
          if (jsonString[i3] == "\\") {
            escaped = !0, i3 += 2;
            continue;
          }
          if (jsonString[i3] == '"')
            break;
          i3++;
        }
        let close = i3++, seen = stack[stack.length - 1];
        if (expectKey && seen) {
          let name = escaped ? JSON.parse(jsonString.substring(open, close + 1)) : jsonString.substring(open + 1, close);
          if (seen.has(name))
            throw new Error(`cannot decode message ${typeName2} from JSON: duplicate object key "${name}"`);
          seen.add(name);
        }
        expectKey = !1;
        break;
      }
      default:
        i3++;
        break;
    }
}
function tryWktFromJson(msg, jsonValue, ctx) {
  if (!msg.desc.typeName.startsWith("google.protobuf."))
    return !1;
  switch (msg.desc.typeName) {
    case "google.protobuf.Any":
      return anyFromJson(msg.message, jsonValue, ctx), !0;
    case "google.protobuf.Timestamp":
      return timestampFromJson(msg.message, jsonValue), !0;
    case "google.protobuf.Duration":
      return durationFromJson(msg.message, jsonValue), !0;
    case "google.protobuf.FieldMask":
      return fieldMaskFromJson(msg.message, jsonValue), !0;
    case "google.protobuf.Struct":
      return structFromJson(msg.message, jsonValue, ctx), !0;
    case "google.protobuf.Value":
      return valueFromJson(msg.message, jsonValue, ctx), !0;
    case "google.protobuf.ListValue":
      return listValueFromJson(msg.message, jsonValue, ctx), !0;
    default:
      if (isWrapperDesc(msg.desc)) {
        let valueField = msg.desc.fields[0];
        return jsonValue === null ? msg.clear(valueField) : msg.set(valueField, scalarFromJson(valueField, jsonValue)), !0;
      }
      return !1;
  }
}
function anyFromJson(any, json, ctx) {
  var _a;
  if (json === null || Array.isArray(json) || typeof json != "object")
    throw new Error(`cannot decode message ${any.$typeName} from JSON: expected object but got ${formatVal(json)}`);
  if (Object.keys(json).length == 0)
    return;
  let typeUrl = json["@type"];
  if (typeof typeUrl != "string" || typeUrl == "")
    throw new Error(`cannot decode message ${any.$typeName} from JSON: "@type" is empty`);
  let typeName2 = typeUrl.includes("/") ? typeUrl.substring(typeUrl.lastIndexOf("/") + 1) : typeUrl;
  if (!typeName2.length)
    throw new Error(`cannot decode message ${any.$typeName} from JSON: "@type" is invalid`);
  let desc = (_a = ctx.registry) === null || _a === void 0 ? void 0 : _a.getMessage(typeName2);
  if (!desc)
    throw new Error(`cannot decode message ${any.$typeName} from JSON: ${typeUrl} is not in the type registry`);
  let msg = reflect(desc);
  if (hasCustomJsonRepresentation(desc) && Object.prototype.hasOwnProperty.call(json, "value")) {
    let value = json.value;
    readMessage2(msg, value, ctx);
  } else {
    let copy = Object.assign({}, json);
    delete copy["@type"], readMessage2(msg, copy, ctx);
  }
  anyPack(msg.desc, msg.message, any);
}
function timestampFromJson(timestamp, json) {
  if (typeof json != "string")
    throw new Error(`cannot decode message ${timestamp.$typeName} from JSON: ${formatVal(json)}`);
  let matches = json.match(/^([0-9]{4})-([0-9]{2})-([0-9]{2})T([0-9]{2}):([0-9]{2}):([0-9]{2})(?:\.([0-9]{1,9}))?(?:Z|([+-][0-9][0-9]:[0-9][0-9]))$/);
  if (!matches)
    throw new Error(`cannot decode message ${timestamp.$typeName} from JSON: invalid RFC 3339 string`);
  let ms = Date.parse(
    // biome-ignore format: want this to read well
    matches[1] + "-" + matches[2] + "-" + matches[3] + "T" + matches[4] + ":" + matches[5] + ":" + matches[6] + (matches[8] ? matches[8] : "Z")
  );
  if (Number.isNaN(ms))
    throw new Error(`cannot decode message ${timestamp.$typeName} from JSON: invalid RFC 3339 string`);
  if (ms < Date.parse("0001-01-01T00:00:00Z") || ms > Date.parse("9999-12-31T23:59:59Z"))
    throw new Error(`cannot decode message ${timestamp.$typeName} from JSON: must be from 0001-01-01T00:00:00Z to 9999-12-31T23:59:59Z inclusive`);
  timestamp.seconds = protoInt64.parse(ms / 1e3), timestamp.nanos = 0, matches[7] && (timestamp.nanos = parseInt("1" + matches[7] + "0".repeat(9 - matches[7].length)) - 1e9);
}
function durationFromJson(duration2, json) {
  if (typeof json != "string")
    throw new Error(`cannot decode message ${duration2.$typeName} from JSON: ${formatVal(json)}`);
  let match = json.match(/^(-?[0-9]+)(?:\.([0-9]+))?s/);
  if (match === null)
    throw new Error(`cannot decode message ${duration2.$typeName} from JSON: ${formatVal(json)}`);
  let longSeconds = Number(match[1]);
  if (longSeconds > 315576e6 || longSeconds < -315576e6)
    throw new Error(`cannot decode message ${duration2.$typeName} from JSON: ${formatVal(json)}`);
  if (duration2.seconds = protoInt64.parse(longSeconds), typeof match[2] != "string")
    return;
  let nanosStr = match[2] + "0".repeat(9 - match[2].length);
  duration2.nanos = parseInt(nanosStr), (longSeconds < 0 || Object.is(longSeconds, -0)) && (duration2.nanos = -duration2.nanos);
}
function fieldMaskFromJson(fieldMask, json) {
  if (typeof json != "string")
    throw new Error(`cannot decode message ${fieldMask.$typeName} from JSON: ${formatVal(json)}`);
  json !== "" && (fieldMask.paths = json.split(",").map((path) => {
    if (path.includes("_"))
      throw new Error(`cannot decode message ${fieldMask.$typeName} from JSON: path names must be lowerCamelCase`);
    return protoSnakeCase(path);
  }));
}
function structFromJson(struct, json, ctx) {
  if (typeof json != "object" || json == null || Array.isArray(json))
    throw new Error(`cannot decode message ${struct.$typeName} from JSON ${formatVal(json)}`);
  for (let [k2, v3] of Object.entries(json)) {
    let parsedV = create(ValueSchema);
    valueFromJson(parsedV, v3, ctx), struct.fields[k2] = parsedV;
  }
}
function valueFromJson(value, json, ctx) {
  if (++ctx.depth > ctx.recursionLimit)
    throw new Error(`cannot decode ${value.$typeName} from JSON: maximum recursion depth of ${ctx.recursionLimit} reached`);
  switch (typeof json) {
    case "number":
      value.kind = { case: "numberValue", value: json };
      break;
    case "string":
      value.kind = { case: "stringValue", value: json };
      break;
    case "boolean":
      value.kind = { case: "boolValue", value: json };
      break;
    case "object":
      if (json === null)
        value.kind = { case: "nullValue", value: NullValue.NULL_VALUE };
      else if (Array.isArray(json)) {
        let listValue = create(ListValueSchema);
        listValueFromJson(listValue, json, ctx), value.kind = { case: "listValue", value: listValue };
      } else {
        let struct = create(StructSchema);
        structFromJson(struct, json, ctx), value.kind = { case: "structValue", value: struct };
      }
      break;
    default:
      throw new Error(`cannot decode message ${value.$typeName} from JSON ${formatVal(json)}`);
  }
  return ctx.depth--, value;
}
function listValueFromJson(listValue, json, ctx) {
  if (!Array.isArray(json))
    throw new Error(`cannot decode message ${listValue.$typeName} from JSON ${formatVal(json)}`);
  for (let e3 of json) {
    let value = create(ValueSchema);
    valueFromJson(value, e3, ctx), listValue.values.push(value);
  }
}

// node_modules/@connectrpc/connect/dist/esm/protocol-connect/code-string.js
function codeToString(value) {
  let name = Code[value];
  return typeof name != "string" ? value.toString() : name[0].toLowerCase() + name.substring(1).replace(/[A-Z]/g, (c3) => "_" + c3.toLowerCase());
}

// node_modules/@connectrpc/connect/dist/esm/connect-error.js
var ConnectError = class _ConnectError extends Error {
  /**
   * Create a new ConnectError.
   * If no code is provided, code "unknown" is used.
   * Outgoing details are only relevant for the server side - a service may
   * raise an error with details, and it is up to the protocol implementation
   * to encode and send the details along with the error.
   */
  constructor(message, code = Code.Unknown, metadata, outgoingDetails, cause) {
    super(createMessage(message, code)), this.name = "ConnectError", Object.setPrototypeOf(this, new.target.prototype), this.rawMessage = message, this.code = code, this.metadata = new Headers(metadata ?? {}), this.details = outgoingDetails ?? [], this.cause = cause;
  }
  /**
   * Convert any value - typically a caught error into a ConnectError,
   * following these rules:
   * - If the value is already a ConnectError, return it as is.
   * - If the value is an AbortError or TimeoutError from the fetch API, return
   *   the message of the error with code Canceled.
   * - For other Errors, return the error message with code Unknown by default.
   * - For other values, return the values String representation as a message,
   *   with the code Unknown by default.
   * The original value will be used for the "cause" property for the new
   * ConnectError.
   */
  static from(reason, code = Code.Unknown) {
    return reason instanceof _ConnectError ? reason : reason instanceof Error ? reason.name == "AbortError" || reason.name == "TimeoutError" ? new _ConnectError(reason.message, Code.Canceled) : new _ConnectError(reason.message, code, void 0, void 0, reason) : new _ConnectError(String(reason), code, void 0, void 0, reason);
  }
  static [Symbol.hasInstance](v3) {
    return v3 instanceof Error ? Object.getPrototypeOf(v3) === _ConnectError.prototype ? !0 : v3.name === "ConnectError" && "code" in v3 && typeof v3.code == "number" && "metadata" in v3 && "details" in v3 && Array.isArray(v3.details) && "rawMessage" in v3 && typeof v3.rawMessage == "string" && "cause" in v3 : !1;
  }
  findDetails(typeOrRegistry) {
    let registry = typeOrRegistry.kind === "message" ? {
      getMessage: (typeName2) => typeName2 === typeOrRegistry.typeName ? typeOrRegistry : void 0
    } : typeOrRegistry, details = [];
    for (let data of this.details) {
      if ("desc" in data) {
        registry.getMessage(data.desc.typeName) && details.push(create(data.desc, data.value));
        continue;
      }
      let desc = registry.getMessage(data.type);
      if (desc)
        try {
          details.push(fromBinary(desc, data.value));
        } catch {
        }
    }
    return details;
  }
};
function createMessage(message, code) {
  return message.length ? `[${codeToString(code)}] ${message}` : `[${codeToString(code)}]`;
}

// node_modules/@connectrpc/connect/dist/esm/http-headers.js
function decodeBinaryHeader(value, desc, options) {
  try {
    let bytes2 = base64Decode(value);
    return desc ? fromBinary(desc, bytes2, options) : bytes2;
  } catch (e3) {
    throw ConnectError.from(e3, Code.DataLoss);
  }
}

// node_modules/@connectrpc/connect/dist/esm/any-client.js
function makeAnyClient(service, createMethod) {
  let client = {};
  for (let desc of service.methods) {
    let method = createMethod(desc);
    method != null && (client[desc.localName] = method);
  }
  return client;
}

// node_modules/@connectrpc/connect/dist/esm/protocol/compression.js
var compressedFlag = 1;

// node_modules/@connectrpc/connect/dist/esm/protocol/limit-io.js
function assertReadMaxBytes(readMaxBytes, bytesRead, totalSizeKnown = !1) {
  if (bytesRead > readMaxBytes) {
    let message = `message size is larger than configured readMaxBytes ${readMaxBytes}`;
    throw totalSizeKnown && (message = `message size ${bytesRead} is larger than configured readMaxBytes ${readMaxBytes}`), new ConnectError(message, Code.ResourceExhausted);
  }
}

// node_modules/@connectrpc/connect/dist/esm/protocol/envelope.js
function createEnvelopeDecoder(readMaxBytes) {
  return new EnvelopeDecoderImpl(readMaxBytes);
}
var EnvelopeDecoderImpl = class {
  constructor(readMaxBytes) {
    this.readMaxBytes = readMaxBytes, this.header = new Uint8Array(5), this.headerView = new DataView(this.header.buffer), this.buf = [];
  }
  get byteLength() {
    return this.buf.reduce((a4, b) => a4 + b.byteLength, 0);
  }
  decode(chunk) {
    this.buf.push(chunk);
    let envs = [];
    for (; ; ) {
      let env = this.pop();
      if (!env)
        break;
      envs.push(env);
    }
    return envs;
  }
  // consume an enveloped message
  pop() {
    if (!(!this.env && (this.env = this.head(), !this.env)) && this.cons(this.env.data)) {
      let env = this.env;
      return this.env = void 0, env;
    }
  }
  // consume header
  head() {
    if (!this.cons(this.header))
      return;
    let flags = this.headerView.getUint8(0), length = this.headerView.getUint32(1);
    return assertReadMaxBytes(this.readMaxBytes, length, !0), {
      flags,
      data: new Uint8Array(length)
    };
  }
  // consume from buffer, fill target
  cons(target) {
    let wantLength = target.byteLength;
    if (this.byteLength < wantLength)
      return !1;
    let offset = 0;
    for (; offset < wantLength; ) {
      let chunk = this.buf.shift();
      chunk.byteLength > wantLength - offset ? (target.set(chunk.subarray(0, wantLength - offset), offset), this.buf.unshift(chunk.subarray(wantLength - offset)), offset += wantLength - offset) : (target.set(chunk, offset), offset += chunk.byteLength);
    }
    return !0;
  }
};
function createEnvelopeReadableStream(stream) {
  let reader2, buffer = createEnvelopeDecoder(4294967295);
  return new ReadableStream({
    start() {
      reader2 = stream.getReader();
    },
    async pull(controller) {
      let enqueuedOnce = !1;
      for (; !enqueuedOnce; ) {
        let result = await reader2.read();
        if (result.done)
          buffer.byteLength > 0 && controller.error(new ConnectError("protocol error: incomplete envelope", Code.InvalidArgument)), controller.close();
        else
          for (let env of buffer.decode(result.value))
            controller.enqueue(env), enqueuedOnce = !0;
      }
    }
  });
}
function encodeEnvelope(flags, data) {
  let bytes2 = new Uint8Array(data.length + 5);
  bytes2.set(data, 5);
  let v3 = new DataView(bytes2.buffer, bytes2.byteOffset, bytes2.byteLength);
  return v3.setUint8(0, flags), v3.setUint32(1, data.length), bytes2;
}

// node_modules/@connectrpc/connect/dist/esm/protocol/async-iterable.js
var __asyncValues = function(o4) {
  if (!Symbol.asyncIterator) throw new TypeError("Symbol.asyncIterator is not defined.");
  var m3 = o4[Symbol.asyncIterator], i3;
  return m3 ? m3.call(o4) : (o4 = typeof __values == "function" ? __values(o4) : o4[Symbol.iterator](), i3 = {}, verb("next"), verb("throw"), verb("return"), i3[Symbol.asyncIterator] = function() {
    return this;
  }, i3);
  function verb(n2) {
    i3[n2] = o4[n2] && function(v3) {
      return new Promise(function(resolve, reject) {
        v3 = o4[n2](v3), settle(resolve, reject, v3.done, v3.value);
      });
    };
  }
  function settle(resolve, reject, d3, v3) {
    Promise.resolve(v3).then(function(v4) {
      resolve({ value: v4, done: d3 });
    }, reject);
  }
}, __await = function(v3) {
  return this instanceof __await ? (this.v = v3, this) : new __await(v3);
}, __asyncGenerator = function(thisArg, _arguments, generator) {
  if (!Symbol.asyncIterator) throw new TypeError("Symbol.asyncIterator is not defined.");
  var g3 = generator.apply(thisArg, _arguments || []), i3, q = [];
  return i3 = Object.create((typeof AsyncIterator == "function" ? AsyncIterator : Object).prototype), verb("next"), verb("throw"), verb("return", awaitReturn), i3[Symbol.asyncIterator] = function() {
    return this;
  }, i3;
  function awaitReturn(f4) {
    return function(v3) {
      return Promise.resolve(v3).then(f4, reject);
    };
  }
  function verb(n2, f4) {
    g3[n2] && (i3[n2] = function(v3) {
      return new Promise(function(a4, b) {
        q.push([n2, v3, a4, b]) > 1 || resume(n2, v3);
      });
    }, f4 && (i3[n2] = f4(i3[n2])));
  }
  function resume(n2, v3) {
    try {
      step(g3[n2](v3));
    } catch (e3) {
      settle(q[0][3], e3);
    }
  }
  function step(r3) {
    r3.value instanceof __await ? Promise.resolve(r3.value.v).then(fulfill, reject) : settle(q[0][2], r3);
  }
  function fulfill(value) {
    resume("next", value);
  }
  function reject(value) {
    resume("throw", value);
  }
  function settle(f4, v3) {
    f4(v3), q.shift(), q.length && resume(q[0][0], q[0][1]);
  }
}, __asyncDelegator = function(o4) {
  var i3, p3;
  return i3 = {}, verb("next"), verb("throw", function(e3) {
    throw e3;
  }), verb("return"), i3[Symbol.iterator] = function() {
    return this;
  }, i3;
  function verb(n2, f4) {
    i3[n2] = o4[n2] ? function(v3) {
      return (p3 = !p3) ? { value: __await(o4[n2](v3)), done: !1 } : f4 ? f4(v3) : v3;
    } : f4;
  }
};
function createAsyncIterable(items) {
  return __asyncGenerator(this, arguments, function* () {
    yield __await(yield* __asyncDelegator(__asyncValues(items)));
  });
}

// node_modules/@connectrpc/connect/dist/esm/promise-client.js
var __asyncValues2 = function(o4) {
  if (!Symbol.asyncIterator) throw new TypeError("Symbol.asyncIterator is not defined.");
  var m3 = o4[Symbol.asyncIterator], i3;
  return m3 ? m3.call(o4) : (o4 = typeof __values == "function" ? __values(o4) : o4[Symbol.iterator](), i3 = {}, verb("next"), verb("throw"), verb("return"), i3[Symbol.asyncIterator] = function() {
    return this;
  }, i3);
  function verb(n2) {
    i3[n2] = o4[n2] && function(v3) {
      return new Promise(function(resolve, reject) {
        v3 = o4[n2](v3), settle(resolve, reject, v3.done, v3.value);
      });
    };
  }
  function settle(resolve, reject, d3, v3) {
    Promise.resolve(v3).then(function(v4) {
      resolve({ value: v4, done: d3 });
    }, reject);
  }
}, __await2 = function(v3) {
  return this instanceof __await2 ? (this.v = v3, this) : new __await2(v3);
}, __asyncDelegator2 = function(o4) {
  var i3, p3;
  return i3 = {}, verb("next"), verb("throw", function(e3) {
    throw e3;
  }), verb("return"), i3[Symbol.iterator] = function() {
    return this;
  }, i3;
  function verb(n2, f4) {
    i3[n2] = o4[n2] ? function(v3) {
      return (p3 = !p3) ? { value: __await2(o4[n2](v3)), done: !1 } : f4 ? f4(v3) : v3;
    } : f4;
  }
}, __asyncGenerator2 = function(thisArg, _arguments, generator) {
  if (!Symbol.asyncIterator) throw new TypeError("Symbol.asyncIterator is not defined.");
  var g3 = generator.apply(thisArg, _arguments || []), i3, q = [];
  return i3 = Object.create((typeof AsyncIterator == "function" ? AsyncIterator : Object).prototype), verb("next"), verb("throw"), verb("return", awaitReturn), i3[Symbol.asyncIterator] = function() {
    return this;
  }, i3;
  function awaitReturn(f4) {
    return function(v3) {
      return Promise.resolve(v3).then(f4, reject);
    };
  }
  function verb(n2, f4) {
    g3[n2] && (i3[n2] = function(v3) {
      return new Promise(function(a4, b) {
        q.push([n2, v3, a4, b]) > 1 || resume(n2, v3);
      });
    }, f4 && (i3[n2] = f4(i3[n2])));
  }
  function resume(n2, v3) {
    try {
      step(g3[n2](v3));
    } catch (e3) {
      settle(q[0][3], e3);
    }
  }
  function step(r3) {
    r3.value instanceof __await2 ? Promise.resolve(r3.value.v).then(fulfill, reject) : settle(q[0][2], r3);
  }
  function fulfill(value) {
    resume("next", value);
  }
  function reject(value) {
    resume("throw", value);
  }
  function settle(f4, v3) {
    f4(v3), q.shift(), q.length && resume(q[0][0], q[0][1]);
  }
};
function createClient(service, transport2) {
  return makeAnyClient(service, (method) => {
    switch (method.methodKind) {
      case "unary":
        return createUnaryFn(transport2, method);
      case "server_streaming":
        return createServerStreamingFn(transport2, method);
      case "client_streaming":
        return createClientStreamingFn(transport2, method);
      case "bidi_streaming":
        return createBiDiStreamingFn(transport2, method);
      default:
        return null;
    }
  });
}
function createUnaryFn(transport2, method) {
  return async (input, options) => {
    var _a, _b;
    let response = await transport2.unary(method, options?.signal, options?.timeoutMs, options?.headers, input, options?.contextValues);
    return (_a = options?.onHeader) === null || _a === void 0 || _a.call(options, response.header), (_b = options?.onTrailer) === null || _b === void 0 || _b.call(options, response.trailer), response.message;
  };
}
function createServerStreamingFn(transport2, method) {
  return (input, options) => handleStreamResponse(transport2.stream(method, options?.signal, options?.timeoutMs, options?.headers, createAsyncIterable([input]), options?.contextValues), options);
}
function createClientStreamingFn(transport2, method) {
  return async (request, options) => {
    var _a, e_1, _b, _c, _d, _e;
    let response = await transport2.stream(method, options?.signal, options?.timeoutMs, options?.headers, request, options?.contextValues);
    (_d = options?.onHeader) === null || _d === void 0 || _d.call(options, response.header);
    let singleMessage, count2 = 0;
    try {
      for (var _f = !0, _g = __asyncValues2(response.message), _h; _h = await _g.next(), _a = _h.done, !_a; _f = !0)
        _c = _h.value, _f = !1, singleMessage = _c, count2++;
    } catch (e_1_1) {
      e_1 = { error: e_1_1 };
    } finally {
      try {
        !_f && !_a && (_b = _g.return) && await _b.call(_g);
      } finally {
        if (e_1) throw e_1.error;
      }
    }
    if (!singleMessage)
      throw new ConnectError("protocol error: missing response message", Code.Unimplemented);
    if (count2 > 1)
      throw new ConnectError("protocol error: received extra messages for client streaming method", Code.Unimplemented);
    return (_e = options?.onTrailer) === null || _e === void 0 || _e.call(options, response.trailer), singleMessage;
  };
}
function createBiDiStreamingFn(transport2, method) {
  return (request, options) => handleStreamResponse(transport2.stream(method, options?.signal, options?.timeoutMs, options?.headers, request, options?.contextValues), options);
}
function handleStreamResponse(stream, options) {
  let it = (function() {
    return __asyncGenerator2(this, arguments, function* () {
      var _a, _b;
      let response = yield __await2(stream);
      (_a = options?.onHeader) === null || _a === void 0 || _a.call(options, response.header), yield __await2(yield* __asyncDelegator2(__asyncValues2(response.message))), (_b = options?.onTrailer) === null || _b === void 0 || _b.call(options, response.trailer);
    });
  })()[Symbol.asyncIterator]();
  return {
    [Symbol.asyncIterator]: () => ({
      next: () => it.next()
    })
  };
}

// node_modules/@connectrpc/connect/dist/esm/protocol/signals.js
function createLinkedAbortController(...signals) {
  let controller = new AbortController(), sa = signals.filter((s3) => s3 !== void 0).concat(controller.signal);
  for (let signal of sa) {
    if (signal.aborted) {
      onAbort.apply(signal);
      break;
    }
    signal.addEventListener("abort", onAbort);
  }
  function onAbort() {
    controller.signal.aborted || controller.abort(getAbortSignalReason(this));
    for (let signal of sa)
      signal.removeEventListener("abort", onAbort);
  }
  return controller;
}
function createDeadlineSignal(timeoutMs) {
  let controller = new AbortController(), listener = () => {
    controller.abort(new ConnectError("the operation timed out", Code.DeadlineExceeded));
  }, timeoutId;
  return timeoutMs !== void 0 && (timeoutMs <= 0 ? listener() : timeoutId = setTimeout(listener, timeoutMs)), {
    signal: controller.signal,
    cleanup: () => clearTimeout(timeoutId)
  };
}
function getAbortSignalReason(signal) {
  if (!signal.aborted)
    return;
  if (signal.reason !== void 0)
    return signal.reason;
  let e3 = new Error("This operation was aborted");
  return e3.name = "AbortError", e3;
}

// node_modules/@connectrpc/connect/dist/esm/context-values.js
function createContextValues() {
  return {
    get(key) {
      return key.id in this ? this[key.id] : key.defaultValue;
    },
    set(key, value) {
      return this[key.id] = value, this;
    },
    delete(key) {
      return delete this[key.id], this;
    }
  };
}

// node_modules/@connectrpc/connect/dist/esm/protocol-grpc-web/trailer.js
function trailerParse(data) {
  let headers = new Headers(), lines = new TextDecoder().decode(data).split(`\r
`);
  for (let line of lines) {
    if (line === "")
      continue;
    let i3 = line.indexOf(":");
    if (i3 > 0) {
      let name = line.substring(0, i3).trim(), value = line.substring(i3 + 1).trim();
      headers.append(name, value);
    }
  }
  return headers;
}

// node_modules/@connectrpc/connect/dist/esm/protocol-grpc/headers.js
var headerContentType = "Content-Type";
var headerTimeout = "Grpc-Timeout", headerGrpcStatus = "Grpc-Status", headerGrpcMessage = "Grpc-Message", headerStatusDetailsBin = "Grpc-Status-Details-Bin";
var headerUserAgent = "User-Agent";

// node_modules/@connectrpc/connect/dist/esm/protocol-grpc-web/headers.js
var headerXUserAgent = "X-User-Agent", headerXGrpcWeb = "X-Grpc-Web";

// node_modules/@connectrpc/connect/dist/esm/protocol-grpc-web/content-type.js
var contentTypeProto = "application/grpc-web+proto", contentTypeJson = "application/grpc-web+json";

// node_modules/@bufbuild/protobuf/dist/esm/codegenv2/service.js
function serviceDesc(file, path, ...paths) {
  if (paths.length > 0)
    throw new Error();
  return file.services[path];
}

// node_modules/@connectrpc/connect/dist/esm/protocol-grpc/gen/status_pb.js
var file_status = /* @__PURE__ */ fileDesc("CgxzdGF0dXMucHJvdG8SCmdvb2dsZS5ycGMiTgoGU3RhdHVzEgwKBGNvZGUYASABKAUSDwoHbWVzc2FnZRgCIAEoCRIlCgdkZXRhaWxzGAMgAygLMhQuZ29vZ2xlLnByb3RvYnVmLkFueUJeCg5jb20uZ29vZ2xlLnJwY0ILU3RhdHVzUHJvdG9QAVo3Z29vZ2xlLmdvbGFuZy5vcmcvZ2VucHJvdG8vZ29vZ2xlYXBpcy9ycGMvc3RhdHVzO3N0YXR1c6ICA1JQQ2IGcHJvdG8z", [file_google_protobuf_any]), StatusSchema = /* @__PURE__ */ messageDesc(file_status, 0);

// node_modules/@connectrpc/connect/dist/esm/protocol-grpc/trailer-status.js
var grpcStatusOk = "0";
function findTrailerError(headerOrTrailer) {
  var _a;
  let statusBytes = headerOrTrailer.get(headerStatusDetailsBin);
  if (statusBytes != null) {
    let status = decodeBinaryHeader(statusBytes, StatusSchema);
    if (status.code == 0)
      return;
    let error = new ConnectError(status.message, status.code, headerOrTrailer);
    return error.details = status.details.map((any) => ({
      type: any.typeUrl.substring(any.typeUrl.lastIndexOf("/") + 1),
      value: any.value
    })), error;
  }
  let grpcStatus = headerOrTrailer.get(headerGrpcStatus);
  if (grpcStatus != null) {
    if (grpcStatus === grpcStatusOk)
      return;
    let code = parseInt(grpcStatus, 10);
    return code in Code ? new ConnectError(decodeURIComponent((_a = headerOrTrailer.get(headerGrpcMessage)) !== null && _a !== void 0 ? _a : ""), code, headerOrTrailer) : new ConnectError(`invalid grpc-status: ${grpcStatus}`, Code.Internal, headerOrTrailer);
  }
}

// node_modules/@connectrpc/connect/dist/esm/protocol/create-method-url.js
function createMethodUrl(baseUrl, method) {
  return baseUrl.toString().replace(/\/?$/, `/${method.parent.typeName}/${method.name}`);
}

// node_modules/@connectrpc/connect/dist/esm/protocol/normalize.js
function normalize(desc, message) {
  return create(desc, message);
}
function normalizeIterable(desc, input) {
  function transform(result) {
    return result.done === !0 ? result : {
      done: result.done,
      value: normalize(desc, result.value)
    };
  }
  return {
    [Symbol.asyncIterator]() {
      let it = input[Symbol.asyncIterator](), res = {
        next: () => it.next().then(transform)
      };
      return it.throw !== void 0 && (res.throw = (e3) => it.throw(e3).then(transform)), it.return !== void 0 && (res.return = (v3) => it.return(v3).then(transform)), res;
    }
  };
}

// node_modules/@connectrpc/connect/dist/esm/interceptor.js
function applyInterceptors(next, interceptors) {
  if (!interceptors)
    return next;
  for (let i3 of interceptors.concat().reverse())
    next = i3(next);
  return next;
}

// node_modules/@connectrpc/connect/dist/esm/protocol/serialization.js
function getJsonOptions(options) {
  var _a;
  let o4 = Object.assign({}, options);
  return (_a = o4.ignoreUnknownFields) !== null && _a !== void 0 || (o4.ignoreUnknownFields = !0), o4;
}
function createClientMethodSerializers(method, useBinaryFormat, jsonOptions, binaryOptions) {
  let input = useBinaryFormat ? createBinarySerialization(method.input, binaryOptions) : createJsonSerialization(method.input, jsonOptions);
  return { parse: (useBinaryFormat ? createBinarySerialization(method.output, binaryOptions) : createJsonSerialization(method.output, jsonOptions)).parse, serialize: input.serialize };
}
function createBinarySerialization(desc, options) {
  return {
    parse(data) {
      try {
        return fromBinary(desc, data, options);
      } catch (e3) {
        let m3 = e3 instanceof Error ? e3.message : String(e3);
        throw new ConnectError(`parse binary: ${m3}`, Code.Internal);
      }
    },
    serialize(data) {
      try {
        return toBinary(desc, data, options);
      } catch (e3) {
        let m3 = e3 instanceof Error ? e3.message : String(e3);
        throw new ConnectError(`serialize binary: ${m3}`, Code.Internal);
      }
    }
  };
}
function createJsonSerialization(desc, options) {
  var _a, _b;
  let textEncoder = (_a = options?.textEncoder) !== null && _a !== void 0 ? _a : new TextEncoder(), textDecoder = (_b = options?.textDecoder) !== null && _b !== void 0 ? _b : new TextDecoder(), o4 = getJsonOptions(options);
  return {
    parse(data) {
      try {
        let json = textDecoder.decode(data);
        return fromJsonString(desc, json, o4);
      } catch (e3) {
        throw ConnectError.from(e3, Code.InvalidArgument);
      }
    },
    serialize(data) {
      try {
        let json = toJsonString(desc, data, o4);
        return textEncoder.encode(json);
      } catch (e3) {
        throw ConnectError.from(e3, Code.Internal);
      }
    }
  };
}

// node_modules/@connectrpc/connect/dist/esm/protocol/run-call.js
function runUnaryCall(opt) {
  let next = applyInterceptors(opt.next, opt.interceptors), [signal, abort, done] = setupSignal(opt), req = Object.assign(Object.assign({}, opt.req), { message: normalize(opt.req.method.input, opt.req.message), signal });
  return next(req).then((res) => (done(), res), abort);
}
function runStreamingCall(opt) {
  let next = applyInterceptors(opt.next, opt.interceptors), [signal, abort, done] = setupSignal(opt), req = Object.assign(Object.assign({}, opt.req), { message: normalizeIterable(opt.req.method.input, opt.req.message), signal }), doneCalled = !1;
  return signal.addEventListener("abort", function() {
    var _a, _b;
    let it = opt.req.message[Symbol.asyncIterator]();
    doneCalled || (_a = it.throw) === null || _a === void 0 || _a.call(it, this.reason).catch(() => {
    }), (_b = it.return) === null || _b === void 0 || _b.call(it).catch(() => {
    });
  }), next(req).then((res) => Object.assign(Object.assign({}, res), { message: {
    [Symbol.asyncIterator]() {
      let it = res.message[Symbol.asyncIterator]();
      return {
        next() {
          return it.next().then((r3) => (r3.done == !0 && (doneCalled = !0, done()), r3), abort);
        }
        // We deliberately omit throw/return.
      };
    }
  } }), abort);
}
function setupSignal(opt) {
  let { signal, cleanup } = createDeadlineSignal(opt.timeoutMs), controller = createLinkedAbortController(opt.signal, signal);
  return [
    controller.signal,
    function(reason) {
      let e3 = controller.signal.aborted ? ConnectError.from(getAbortSignalReason(controller.signal), Code.Canceled) : ConnectError.from(reason);
      return controller.abort(e3), cleanup(), Promise.reject(e3);
    },
    function() {
      cleanup(), controller.abort();
    }
  ];
}

// node_modules/@connectrpc/connect-web/dist/esm/assert-fetch-api.js
function assertFetchApi() {
  try {
    new Headers();
  } catch {
    throw new Error("connect-web requires the fetch API. Are you running on an old version of Node.js? Node.js is not supported in Connect for Web - please stay tuned for Connect for Node.");
  }
}

// node_modules/@connectrpc/connect/dist/esm/protocol-grpc/validate-trailer.js
function validateTrailer(trailer, header) {
  let err = findTrailerError(trailer);
  if (err)
    throw header.forEach((value, key) => {
      err.metadata.append(key, value);
    }), err;
  if (!header.has(headerGrpcStatus) && !trailer.has(headerGrpcStatus))
    throw new ConnectError("protocol error: missing status", Code.Internal);
}

// node_modules/@connectrpc/connect/dist/esm/protocol-grpc-web/request-header.js
function requestHeader(useBinaryFormat, timeoutMs, userProvidedHeaders, setUserAgent) {
  var _a, _b;
  let result = new Headers(userProvidedHeaders ?? {});
  result.set(headerContentType, useBinaryFormat ? contentTypeProto : contentTypeJson), result.set(headerXGrpcWeb, "1");
  let userAgent = (_b = (_a = result.get(headerUserAgent)) !== null && _a !== void 0 ? _a : result.get(headerXUserAgent)) !== null && _b !== void 0 ? _b : "connect-es/2.1.2";
  return result.set(headerXUserAgent, userAgent), setUserAgent && result.set(headerUserAgent, userAgent), timeoutMs !== void 0 && result.set(headerTimeout, `${timeoutMs}m`), result;
}

// node_modules/@connectrpc/connect/dist/esm/protocol-grpc/http-status.js
function codeFromHttpStatus(httpStatus) {
  switch (httpStatus) {
    case 400:
      return Code.Internal;
    case 401:
      return Code.Unauthenticated;
    case 403:
      return Code.PermissionDenied;
    case 404:
      return Code.Unimplemented;
    case 429:
      return Code.Unavailable;
    case 502:
      return Code.Unavailable;
    case 503:
      return Code.Unavailable;
    case 504:
      return Code.Unavailable;
    default:
      return Code.Unknown;
  }
}

// node_modules/@connectrpc/connect/dist/esm/protocol-grpc-web/validate-response.js
function validateResponse(status, headers) {
  var _a;
  if (status >= 200 && status < 300)
    return {
      foundStatus: headers.has(headerGrpcStatus),
      headerError: findTrailerError(headers)
    };
  throw new ConnectError(decodeURIComponent((_a = headers.get(headerGrpcMessage)) !== null && _a !== void 0 ? _a : `HTTP ${status}`), codeFromHttpStatus(status), headers);
}

// node_modules/@connectrpc/connect-web/dist/esm/grpc-web-transport.js
var __await3 = function(v3) {
  return this instanceof __await3 ? (this.v = v3, this) : new __await3(v3);
}, __asyncGenerator3 = function(thisArg, _arguments, generator) {
  if (!Symbol.asyncIterator) throw new TypeError("Symbol.asyncIterator is not defined.");
  var g3 = generator.apply(thisArg, _arguments || []), i3, q = [];
  return i3 = Object.create((typeof AsyncIterator == "function" ? AsyncIterator : Object).prototype), verb("next"), verb("throw"), verb("return", awaitReturn), i3[Symbol.asyncIterator] = function() {
    return this;
  }, i3;
  function awaitReturn(f4) {
    return function(v3) {
      return Promise.resolve(v3).then(f4, reject);
    };
  }
  function verb(n2, f4) {
    g3[n2] && (i3[n2] = function(v3) {
      return new Promise(function(a4, b) {
        q.push([n2, v3, a4, b]) > 1 || resume(n2, v3);
      });
    }, f4 && (i3[n2] = f4(i3[n2])));
  }
  function resume(n2, v3) {
    try {
      step(g3[n2](v3));
    } catch (e3) {
      settle(q[0][3], e3);
    }
  }
  function step(r3) {
    r3.value instanceof __await3 ? Promise.resolve(r3.value.v).then(fulfill, reject) : settle(q[0][2], r3);
  }
  function fulfill(value) {
    resume("next", value);
  }
  function reject(value) {
    resume("throw", value);
  }
  function settle(f4, v3) {
    f4(v3), q.shift(), q.length && resume(q[0][0], q[0][1]);
  }
}, fetchOptions = {
  redirect: "error"
};
function createGrpcWebTransport(options) {
  var _a;
  assertFetchApi();
  let useBinaryFormat = (_a = options.useBinaryFormat) !== null && _a !== void 0 ? _a : !0;
  return {
    async unary(method, signal, timeoutMs, header, message, contextValues) {
      let { serialize, parse: parse2 } = createClientMethodSerializers(method, useBinaryFormat, options.jsonOptions, options.binaryOptions);
      return timeoutMs = timeoutMs === void 0 ? options.defaultTimeoutMs : timeoutMs <= 0 ? void 0 : timeoutMs, await runUnaryCall({
        interceptors: options.interceptors,
        signal,
        timeoutMs,
        req: {
          stream: !1,
          service: method.parent,
          method,
          requestMethod: "POST",
          url: createMethodUrl(options.baseUrl, method),
          header: requestHeader(useBinaryFormat, timeoutMs, header, !1),
          contextValues: contextValues ?? createContextValues(),
          message
        },
        next: async (req) => {
          var _a2;
          let response = await ((_a2 = options.fetch) !== null && _a2 !== void 0 ? _a2 : globalThis.fetch)(req.url, Object.assign(Object.assign({}, fetchOptions), { method: req.requestMethod, headers: req.header, signal: req.signal, body: encodeEnvelope(0, serialize(req.message)) })), { headerError } = validateResponse(response.status, response.headers);
          if (!response.body)
            throw headerError !== void 0 ? headerError : "missing response body";
          let reader2 = createEnvelopeReadableStream(response.body).getReader(), trailer, message2;
          for (; ; ) {
            let r3 = await reader2.read();
            if (r3.done)
              break;
            let { flags, data } = r3.value;
            if ((flags & compressedFlag) === compressedFlag)
              throw new ConnectError("protocol error: received unsupported compressed output", Code.Internal);
            if (flags === 128) {
              if (trailer !== void 0)
                throw "extra trailer";
              trailer = trailerParse(data);
              continue;
            }
            if (message2 !== void 0)
              throw new ConnectError("extra message", Code.Unimplemented);
            message2 = parse2(data);
          }
          if (trailer === void 0)
            throw headerError !== void 0 ? headerError : new ConnectError("missing trailer", response.headers.has(headerGrpcStatus) ? Code.Unimplemented : Code.Unknown);
          if (validateTrailer(trailer, response.headers), message2 === void 0)
            throw new ConnectError("missing message", trailer.has(headerGrpcStatus) ? Code.Unimplemented : Code.Unknown);
          return {
            stream: !1,
            service: method.parent,
            method,
            header: response.headers,
            message: message2,
            trailer
          };
        }
      });
    },
    async stream(method, signal, timeoutMs, header, input, contextValues) {
      let { serialize, parse: parse2 } = createClientMethodSerializers(method, useBinaryFormat, options.jsonOptions, options.binaryOptions);
      function parseResponseBody(body, foundStatus, trailerTarget, header2, signal2) {
        return __asyncGenerator3(this, arguments, function* () {
          let reader2 = createEnvelopeReadableStream(body).getReader();
          if (foundStatus) {
            if (!(yield __await3(reader2.read())).done)
              throw "extra data for trailers-only";
            return yield __await3(void 0);
          }
          let trailerReceived = !1;
          for (; ; ) {
            let result = yield __await3(reader2.read());
            if (result.done)
              break;
            let { flags, data } = result.value;
            if ((flags & 128) === 128) {
              if (trailerReceived)
                throw "extra trailer";
              trailerReceived = !0;
              let trailer = trailerParse(data);
              validateTrailer(trailer, header2), trailer.forEach((value, key) => trailerTarget.set(key, value));
              continue;
            }
            if (trailerReceived)
              throw "extra message";
            yield yield __await3(parse2(data));
          }
          if ("throwIfAborted" in signal2 && signal2.throwIfAborted(), !trailerReceived)
            throw "missing trailer";
        });
      }
      async function createRequestBody(input2) {
        if (method.methodKind != "server_streaming")
          throw "The fetch API does not support streaming request bodies";
        let r3 = await input2[Symbol.asyncIterator]().next();
        if (r3.done == !0)
          throw "missing request message";
        return encodeEnvelope(0, serialize(r3.value));
      }
      return timeoutMs = timeoutMs === void 0 ? options.defaultTimeoutMs : timeoutMs <= 0 ? void 0 : timeoutMs, runStreamingCall({
        interceptors: options.interceptors,
        signal,
        timeoutMs,
        req: {
          stream: !0,
          service: method.parent,
          method,
          requestMethod: "POST",
          url: createMethodUrl(options.baseUrl, method),
          header: requestHeader(useBinaryFormat, timeoutMs, header, !1),
          contextValues: contextValues ?? createContextValues(),
          message: input
        },
        next: async (req) => {
          var _a2;
          let fRes = await ((_a2 = options.fetch) !== null && _a2 !== void 0 ? _a2 : globalThis.fetch)(req.url, Object.assign(Object.assign({}, fetchOptions), { method: req.requestMethod, headers: req.header, signal: req.signal, body: await createRequestBody(req.message) })), { foundStatus, headerError } = validateResponse(fRes.status, fRes.headers);
          if (headerError != null)
            throw headerError;
          if (!fRes.body)
            throw "missing response body";
          let trailer = new Headers();
          return Object.assign(Object.assign({}, req), { header: fRes.headers, trailer, message: parseResponseBody(fRes.body, foundStatus, trailer, fRes.headers, req.signal) });
        }
      });
    }
  };
}

// ../clients/typescript/gen/google/api/http_pb.ts
var file_google_api_http = /* @__PURE__ */ fileDesc("ChVnb29nbGUvYXBpL2h0dHAucHJvdG8SCmdvb2dsZS5hcGkiVAoESHR0cBIjCgVydWxlcxgBIAMoCzIULmdvb2dsZS5hcGkuSHR0cFJ1bGUSJwofZnVsbHlfZGVjb2RlX3Jlc2VydmVkX2V4cGFuc2lvbhgCIAEoCCKBAgoISHR0cFJ1bGUSEAoIc2VsZWN0b3IYASABKAkSDQoDZ2V0GAIgASgJSAASDQoDcHV0GAMgASgJSAASDgoEcG9zdBgEIAEoCUgAEhAKBmRlbGV0ZRgFIAEoCUgAEg8KBXBhdGNoGAYgASgJSAASLwoGY3VzdG9tGAggASgLMh0uZ29vZ2xlLmFwaS5DdXN0b21IdHRwUGF0dGVybkgAEgwKBGJvZHkYByABKAkSFQoNcmVzcG9uc2VfYm9keRgMIAEoCRIxChNhZGRpdGlvbmFsX2JpbmRpbmdzGAsgAygLMhQuZ29vZ2xlLmFwaS5IdHRwUnVsZUIJCgdwYXR0ZXJuIi8KEUN1c3RvbUh0dHBQYXR0ZXJuEgwKBGtpbmQYASABKAkSDAoEcGF0aBgCIAEoCUJnCg5jb20uZ29vZ2xlLmFwaUIJSHR0cFByb3RvUAFaQWdvb2dsZS5nb2xhbmcub3JnL2dlbnByb3RvL2dvb2dsZWFwaXMvYXBpL2Fubm90YXRpb25zO2Fubm90YXRpb25zogIER0FQSWIGcHJvdG8z");

// ../clients/typescript/gen/google/api/annotations_pb.ts
var file_google_api_annotations = /* @__PURE__ */ fileDesc("Chxnb29nbGUvYXBpL2Fubm90YXRpb25zLnByb3RvEgpnb29nbGUuYXBpOksKBGh0dHASHi5nb29nbGUucHJvdG9idWYuTWV0aG9kT3B0aW9ucxiwyrwiIAEoCzIULmdvb2dsZS5hcGkuSHR0cFJ1bGVSBGh0dHBCbgoOY29tLmdvb2dsZS5hcGlCEEFubm90YXRpb25zUHJvdG9QAVpBZ29vZ2xlLmdvbGFuZy5vcmcvZ2VucHJvdG8vZ29vZ2xlYXBpcy9hcGkvYW5ub3RhdGlvbnM7YW5ub3RhdGlvbnOiAgRHQVBJYgZwcm90bzM", [file_google_api_http, file_google_protobuf_descriptor]);

// ../clients/typescript/gen/google/rpc/status_pb.ts
var file_google_rpc_status = /* @__PURE__ */ fileDesc("Chdnb29nbGUvcnBjL3N0YXR1cy5wcm90bxIKZ29vZ2xlLnJwYyJOCgZTdGF0dXMSDAoEY29kZRgBIAEoBRIPCgdtZXNzYWdlGAIgASgJEiUKB2RldGFpbHMYAyADKAsyFC5nb29nbGUucHJvdG9idWYuQW55Ql4KDmNvbS5nb29nbGUucnBjQgtTdGF0dXNQcm90b1ABWjdnb29nbGUuZ29sYW5nLm9yZy9nZW5wcm90by9nb29nbGVhcGlzL3JwYy9zdGF0dXM7c3RhdHVzogIDUlBDYgZwcm90bzM", [file_google_protobuf_any]);

// ../clients/typescript/gen/kvstore/v1/kv_pb.ts
var file_kvstore_v1_kv = /* @__PURE__ */ fileDesc("ChNrdnN0b3JlL3YxL2t2LnByb3RvEgprdnN0b3JlLnYxIt4BCgpQdXRSZXF1ZXN0EgsKA2tleRgBIAEoCRIPCgV2YWx1ZRgCIAEoCUgAEg0KA3JhdxgDIAEoDEgAEhAKA3R0bBgEIAEoDUgBiAEBEhcKCmlmX3ZlcnNpb24YBSABKARIAogBARIXCgpyZXF1ZXN0X2lkGAYgASgJSAOIAQESEAoIa2VlcF90dGwYByABKAgSEgoFbGVhc2UYCCABKARIBIgBAUIJCgdjb250ZW50QgYKBF90dGxCDQoLX2lmX3ZlcnNpb25CDQoLX3JlcXVlc3RfaWRCCAoGX2xlYXNlIh4KC1B1dFJlc3BvbnNlEg8KB3ZlcnNpb24YASABKAQiaQoKR2V0UmVxdWVzdBILCgNrZXkYASABKAkSLAoLY29uc2lzdGVuY3kYAiABKA4yFy5rdnN0b3JlLnYxLkNvbnNpc3RlbmN5EhQKB3BvaW50ZXIYAyABKAlIAIgBAUIKCghfcG9pbnRlciKOAQoLR2V0UmVzcG9uc2USCwoDa2V5GAEgASgJEg8KBXZhbHVlGAIgASgJSAASDQoDcmF3GAMgASgMSAASDwoHdmVyc2lvbhgEIAEoBBIQCgN0dGwYBSABKA1IAYgBARISCgVsZWFzZRgGIAEoBEgCiAEBQgkKB2NvbnRlbnRCBgoEX3R0bEIICgZfbGVhc2UibAoNRGVsZXRlUmVxdWVzdBILCgNrZXkYASABKAkSFwoKaWZfdmVyc2lvbhgCIAEoBEgAiAEBEhcKCnJlcXVlc3RfaWQYAyABKAlIAYgBAUINCgtfaWZfdmVyc2lvbkINCgtfcmVxdWVzdF9pZCIhCg5EZWxldGVSZXNwb25zZRIPCgdkZWxldGVkGAEgASgIIoUBCgxUb3VjaFJlcXVlc3QSCwoDa2V5GAEgASgJEhAKA3R0bBgCIAEoDUgAiAEBEhcKCmlmX3ZlcnNpb24YAyABKARIAYgBARIXCgpyZXF1ZXN0X2lkGAQgASgJSAKIAQFCBgoEX3R0bEINCgtfaWZfdmVyc2lvbkINCgtfcmVxdWVzdF9pZCIgCg1Ub3VjaFJlc3BvbnNlEg8KB3ZlcnNpb24YASABKAQiqwEKDFBhdGNoUmVxdWVzdBILCgNrZXkYASABKAkSDwoFbWVyZ2UYAiABKAlIABIUCgpqc29uX3BhdGNoGAMgASgJSAASFwoKaWZfdmVyc2lvbhgEIAEoBEgBiAEBEhcKCnJlcXVlc3RfaWQYBSABKAlIAogBARIOCgZjcmVhdGUYBiABKAhCBwoFcGF0Y2hCDQoLX2lmX3ZlcnNpb25CDQoLX3JlcXVlc3RfaWQiIAoNUGF0Y2hSZXNwb25zZRIPCgd2ZXJzaW9uGAEgASgEItEBCg9CYXRjaFB1dFJlcXVlc3QSOQoHZW50cmllcxgBIAMoCzIoLmt2c3RvcmUudjEuQmF0Y2hQdXRSZXF1ZXN0LkVudHJpZXNFbnRyeRIQCgN0dGwYAiABKA1IAIgBARIXCgpyZXF1ZXN0X2lkGAMgASgJSAGIAQESEQoJcGVyX3NoYXJkGAQgASgIGi4KDEVudHJpZXNFbnRyeRILCgNrZXkYASABKAkSDQoFdmFsdWUYAiABKAk6AjgBQgYKBF90dGxCDQoLX3JlcXVlc3RfaWQiIQoQQmF0Y2hQdXRSZXNwb25zZRINCgVjb3VudBgBIAEoDSJNCg9CYXRjaEdldFJlcXVlc3QSDAoEa2V5cxgBIAMoCRIsCgtjb25zaXN0ZW5jeRgCIAEoDjIXLmt2c3RvcmUudjEuQ29uc2lzdGVuY3kiMwoQQmF0Y2hHZXRSZXNwb25zZRIfCgVpdGVtcxgBIAMoCzIQLmt2c3RvcmUudjEuSXRlbSK0AQoKVHhuUmVxdWVzdBIpCgpjb25kaXRpb25zGAEgAygLMhUua3ZzdG9yZS52MS5Db25kaXRpb24SKQoKb3BlcmF0aW9ucxgCIAMoCzIVLmt2c3RvcmUudjEuT3BlcmF0aW9uEigKCW90aGVyd2lzZRgDIAMoCzIVLmt2c3RvcmUudjEuT3BlcmF0aW9uEhcKCnJlcXVlc3RfaWQYBCABKAlIAIgBAUINCgtfcmVxdWVzdF9pZCKeAQoJQ29uZGl0aW9uEgsKA2tleRgBIAEoCRIRCgd2ZXJzaW9uGAIgASgESAASEAoGZXhpc3RzGAMgASgISAASDwoFdmFsdWUYBCABKAlIABINCgNyYXcYBSABKAxIABImCgVmaWVsZBgGIAEoCzIVLmt2c3RvcmUudjEuRmllbGRUZXN0SAASDwoFbGVhc2UYByABKARIAEIGCgR0ZXN0IrQBCglGaWVsZFRlc3QSDwoHcG9pbnRlchgBIAEoCRIQCgZleGlzdHMYAiABKAhIABIPCgVlcXVhbBgDIAEoCUgAEhMKCW5vdF9lcXVhbBgEIAEoCUgAEg4KBGxlc3MYBSABKAlIABIXCg1sZXNzX29yX2VxdWFsGAYgASgJSAASEQoHZ3JlYXRlchgHIAEoCUgAEhoKEGdyZWF0ZXJfb3JfZXF1YWwYCCABKAlIAEIGCgR0ZXN0IpcCCglPcGVyYXRpb24SJwoDcHV0GAEgASgLMhgua3ZzdG9yZS52MS5QdXRPcGVyYXRpb25IABItCgZkZWxldGUYAiABKAsyGy5rdnN0b3JlLnYxLkRlbGV0ZU9wZXJhdGlvbkgAEicKA2dldBgDIAEoCzIYLmt2c3RvcmUudjEuR2V0T3BlcmF0aW9uSAASJwoDYWRkGAQgASgLMhgua3ZzdG9yZS52MS5BZGRPcGVyYXRpb25IABIrCgVwYXRjaBgFIAEoCzIaLmt2c3RvcmUudjEuUGF0Y2hPcGVyYXRpb25IABIrCgV0b3VjaBgGIAEoCzIaLmt2c3RvcmUudjEuVG91Y2hPcGVyYXRpb25IAEIGCgRraW5kIpABCgxQdXRPcGVyYXRpb24SCwoDa2V5GAEgASgJEg8KBXZhbHVlGAIgASgJSAASDQoDcmF3GAMgASgMSAASEAoDdHRsGAQgASgNSAGIAQESEAoIa2VlcF90dGwYBSABKAgSEgoFbGVhc2UYBiABKARIAogBAUIJCgdjb250ZW50QgYKBF90dGxCCAoGX2xlYXNlIh4KD0RlbGV0ZU9wZXJhdGlvbhILCgNrZXkYASABKAkiGwoMR2V0T3BlcmF0aW9uEgsKA2tleRgBIAEoCSJjCgxBZGRPcGVyYXRpb24SCwoDa2V5GAEgASgJEgoKAmJ5GAIgASgSEhQKB3BvaW50ZXIYAyABKAlIAIgBARIQCgN0dGwYBCABKA1IAYgBAUIKCghfcG9pbnRlckIGCgRfdHRsIl0KDlBhdGNoT3BlcmF0aW9uEgsKA2tleRgBIAEoCRIPCgVtZXJnZRgCIAEoCUgAEhQKCmpzb25fcGF0Y2gYAyABKAlIABIOCgZjcmVhdGUYBCABKAhCBwoFcGF0Y2giNwoOVG91Y2hPcGVyYXRpb24SCwoDa2V5GAEgASgJEhAKA3R0bBgCIAEoDUgAiAEBQgYKBF90dGwiaQoLVHhuUmVzcG9uc2USEQoJc3VjY2VlZGVkGAEgASgIEhkKEWZhaWxlZF9jb25kaXRpb25zGAIgAygNEiwKB3Jlc3VsdHMYAyADKAsyGy5rdnN0b3JlLnYxLk9wZXJhdGlvblJlc3VsdCKTAgoPT3BlcmF0aW9uUmVzdWx0EiYKA3B1dBgBIAEoCzIXLmt2c3RvcmUudjEuUHV0UmVzcG9uc2VIABIsCgZkZWxldGUYAiABKAsyGi5rdnN0b3JlLnYxLkRlbGV0ZVJlc3BvbnNlSAASJAoDZ2V0GAMgASgLMhUua3ZzdG9yZS52MS5HZXRSZXN1bHRIABIkCgNhZGQYBCABKAsyFS5rdnN0b3JlLnYxLkFkZFJlc3VsdEgAEioKBXBhdGNoGAUgASgLMhkua3ZzdG9yZS52MS5QYXRjaFJlc3BvbnNlSAASKgoFdG91Y2gYBiABKAsyGS5rdnN0b3JlLnYxLlRvdWNoUmVzcG9uc2VIAEIGCgRraW5kIisKCUdldFJlc3VsdBIeCgRpdGVtGAEgASgLMhAua3ZzdG9yZS52MS5JdGVtIikKCUFkZFJlc3VsdBILCgNzdW0YASABKBISDwoHdmVyc2lvbhgCIAEoBCJlChJEZWxldGVSYW5nZVJlcXVlc3QSEQoJc3RhcnRfa2V5GAEgASgJEg8KB2VuZF9rZXkYAiABKAkSEwoGcHJlZml4GAMgASgJSACIAQESCwoDYWxsGAQgASgIQgkKB19wcmVmaXgiJgoTRGVsZXRlUmFuZ2VSZXNwb25zZRIPCgdkZWxldGVkGAEgASgEIocBCgRJdGVtEgsKA2tleRgBIAEoCRIPCgV2YWx1ZRgCIAEoCUgAEg0KA3JhdxgDIAEoDEgAEg8KB3ZlcnNpb24YBCABKAQSEAoDdHRsGAUgASgNSAGIAQESEgoFbGVhc2UYBiABKARIAogBAUIJCgdjb250ZW50QgYKBF90dGxCCAoGX2xlYXNlIqACCgxSYW5nZVJlcXVlc3QSEQoJc3RhcnRfa2V5GAEgASgJEg8KB2VuZF9rZXkYAiABKAkSEwoGcHJlZml4GAMgASgJSACIAQESEgoFbGltaXQYBCABKA1IAYgBARIPCgdyZXZlcnNlGAUgASgIEhEKCWtleXNfb25seRgGIAEoCBISCgpwYWdlX3Rva2VuGAcgASgJEiwKC2NvbnNpc3RlbmN5GAggASgOMhcua3ZzdG9yZS52MS5Db25zaXN0ZW5jeRIlCgZmaWx0ZXIYCSADKAsyFS5rdnN0b3JlLnYxLkZpZWxkVGVzdBIOCgZmaWVsZHMYCiADKAkSEQoJZGVsaW1pdGVyGAsgASgJQgkKB19wcmVmaXhCCAoGX2xpbWl0IoUBCg1SYW5nZVJlc3BvbnNlEh8KBWl0ZW1zGAEgAygLMhAua3ZzdG9yZS52MS5JdGVtEhcKD25leHRfcGFnZV90b2tlbhgCIAEoCRIYCgt3YXRjaF90b2tlbhgDIAEoCUgAiAEBEhAKCHByZWZpeGVzGAQgAygJQg4KDF93YXRjaF90b2tlbiL4AQoLU2NhblJlcXVlc3QSEQoJc3RhcnRfa2V5GAEgASgJEg8KB2VuZF9rZXkYAiABKAkSEwoGcHJlZml4GAMgASgJSACIAQESEgoFbGltaXQYBCABKARIAYgBARIPCgdyZXZlcnNlGAUgASgIEhEKCWtleXNfb25seRgGIAEoCBIsCgtjb25zaXN0ZW5jeRgHIAEoDjIXLmt2c3RvcmUudjEuQ29uc2lzdGVuY3kSJQoGZmlsdGVyGAggAygLMhUua3ZzdG9yZS52MS5GaWVsZFRlc3QSDgoGZmllbGRzGAkgAygJQgkKB19wcmVmaXhCCAoGX2xpbWl0Io8BCgxTY2FuUmVzcG9uc2USCwoDa2V5GAEgASgJEg8KBXZhbHVlGAIgASgJSAASDQoDcmF3GAMgASgMSAASDwoHdmVyc2lvbhgEIAEoBBIQCgN0dGwYBSABKA1IAYgBARISCgVsZWFzZRgGIAEoBEgCiAEBQgkKB2NvbnRlbnRCBgoEX3R0bEIICgZfbGVhc2UiuwEKDENvdW50UmVxdWVzdBIRCglzdGFydF9rZXkYASABKAkSDwoHZW5kX2tleRgCIAEoCRITCgZwcmVmaXgYAyABKAlIAIgBARIlCgZmaWx0ZXIYBCADKAsyFS5rdnN0b3JlLnYxLkZpZWxkVGVzdBISCgpwYWdlX3Rva2VuGAUgASgJEiwKC2NvbnNpc3RlbmN5GAYgASgOMhcua3ZzdG9yZS52MS5Db25zaXN0ZW5jeUIJCgdfcHJlZml4IjcKDUNvdW50UmVzcG9uc2USDQoFY291bnQYASABKAQSFwoPbmV4dF9wYWdlX3Rva2VuGAIgASgJIs4BCgxXYXRjaFJlcXVlc3QSDAoEa2V5cxgBIAMoCRIQCghwcmVmaXhlcxgCIAMoCRIRCglzdGFydF9rZXkYAyABKAkSDwoHZW5kX2tleRgEIAEoCRINCgV0b2tlbhgFIAEoCRINCgVzdGF0ZRgGIAEoCBIRCglrZXlzX29ubHkYByABKAgSEgoKaGVhcnRiZWF0cxgIIAEoCBIlCgZmaWx0ZXIYCSADKAsyFS5rdnN0b3JlLnYxLkZpZWxkVGVzdBIOCgZmaWVsZHMYCiADKAkiUAoNV2F0Y2hSZXNwb25zZRINCgVyZXNldBgBIAEoCBIhCgZldmVudHMYAiADKAsyES5rdnN0b3JlLnYxLkV2ZW50Eg0KBXRva2VuGAMgASgJIkwKBUV2ZW50EiMKBGtpbmQYASABKA4yFS5rdnN0b3JlLnYxLkV2ZW50S2luZBIeCgRpdGVtGAIgASgLMhAua3ZzdG9yZS52MS5JdGVtIsYBCgtQb2xsUmVxdWVzdBIMCgRrZXlzGAEgAygJEhAKCHByZWZpeGVzGAIgAygJEhEKCXN0YXJ0X2tleRgDIAEoCRIPCgdlbmRfa2V5GAQgASgJEg0KBXRva2VuGAUgASgJEhEKCWtleXNfb25seRgHIAEoCBIRCgR3YWl0GAggASgNSACIAQESJQoGZmlsdGVyGAkgAygLMhUua3ZzdG9yZS52MS5GaWVsZFRlc3QSDgoGZmllbGRzGAogAygJQgcKBV93YWl0IkAKDFBvbGxSZXNwb25zZRIhCgZldmVudHMYASADKAsyES5rdnN0b3JlLnYxLkV2ZW50Eg0KBXRva2VuGAIgASgJIkgKEUdyYW50TGVhc2VSZXF1ZXN0EgsKA3R0bBgBIAEoDRIXCgpyZXF1ZXN0X2lkGAIgASgJSACIAQFCDQoLX3JlcXVlc3RfaWQiIAoSR3JhbnRMZWFzZVJlc3BvbnNlEgoKAmlkGAEgASgEIiEKElJlbmV3TGVhc2VzUmVxdWVzdBILCgNpZHMYASADKAQiJAoTUmVuZXdMZWFzZXNSZXNwb25zZRINCgVlbmRlZBgBIAMoBCIgChJSZXZva2VMZWFzZVJlcXVlc3QSCgoCaWQYASABKAQiJgoTUmV2b2tlTGVhc2VSZXNwb25zZRIPCgdyZXZva2VkGAEgASgIIisKD0dldExlYXNlUmVxdWVzdBIKCgJpZBgBIAEoBBIMCgRrZXlzGAIgASgIImQKEEdldExlYXNlUmVzcG9uc2USEwoLZ3JhbnRlZF90dGwYASABKA0SCwoDdHRsGAIgASgNEg0KBW93bmVyGAMgASgJEgwKBGtleXMYBCADKAkSEQoJbW9yZV9rZXlzGAUgASgIIkUKEUxpc3RMZWFzZXNSZXF1ZXN0EhIKBWxpbWl0GAEgASgNSACIAQESEgoKcGFnZV90b2tlbhgCIAEoCUIICgZfbGltaXQiUAoSTGlzdExlYXNlc1Jlc3BvbnNlEiEKBmxlYXNlcxgBIAMoCzIRLmt2c3RvcmUudjEuTGVhc2USFwoPbmV4dF9wYWdlX3Rva2VuGAIgASgJIkQKBUxlYXNlEgoKAmlkGAEgASgEEhMKC2dyYW50ZWRfdHRsGAIgASgNEgsKA3R0bBgDIAEoDRINCgVvd25lchgEIAEoCSLpBQoOU2Vzc2lvblJlcXVlc3QSCgoCaWQYASABKAQSJQoDZ2V0GAIgASgLMhYua3ZzdG9yZS52MS5HZXRSZXF1ZXN0SAASJQoDcHV0GAMgASgLMhYua3ZzdG9yZS52MS5QdXRSZXF1ZXN0SAASKwoGZGVsZXRlGAQgASgLMhkua3ZzdG9yZS52MS5EZWxldGVSZXF1ZXN0SAASMAoJYmF0Y2hfcHV0GAUgASgLMhsua3ZzdG9yZS52MS5CYXRjaFB1dFJlcXVlc3RIABIwCgliYXRjaF9nZXQYBiABKAsyGy5rdnN0b3JlLnYxLkJhdGNoR2V0UmVxdWVzdEgAEikKBXJhbmdlGAcgASgLMhgua3ZzdG9yZS52MS5SYW5nZVJlcXVlc3RIABIlCgN0eG4YCCABKAsyFi5rdnN0b3JlLnYxLlR4blJlcXVlc3RIABIpCgVwYXRjaBgJIAEoCzIYLmt2c3RvcmUudjEuUGF0Y2hSZXF1ZXN0SAASKQoFdG91Y2gYCiABKAsyGC5rdnN0b3JlLnYxLlRvdWNoUmVxdWVzdEgAEikKBWNvdW50GAsgASgLMhgua3ZzdG9yZS52MS5Db3VudFJlcXVlc3RIABI0CgtncmFudF9sZWFzZRgMIAEoCzIdLmt2c3RvcmUudjEuR3JhbnRMZWFzZVJlcXVlc3RIABI2CgxyZW5ld19sZWFzZXMYDSABKAsyHi5rdnN0b3JlLnYxLlJlbmV3TGVhc2VzUmVxdWVzdEgAEjYKDHJldm9rZV9sZWFzZRgOIAEoCzIeLmt2c3RvcmUudjEuUmV2b2tlTGVhc2VSZXF1ZXN0SAASMAoJZ2V0X2xlYXNlGA8gASgLMhsua3ZzdG9yZS52MS5HZXRMZWFzZVJlcXVlc3RIABI0CgtsaXN0X2xlYXNlcxgQIAEoCzIdLmt2c3RvcmUudjEuTGlzdExlYXNlc1JlcXVlc3RIAEILCglvcGVyYXRpb24inAYKD1Nlc3Npb25SZXNwb25zZRIKCgJpZBgBIAEoBBImCgNnZXQYAiABKAsyFy5rdnN0b3JlLnYxLkdldFJlc3BvbnNlSAASJgoDcHV0GAMgASgLMhcua3ZzdG9yZS52MS5QdXRSZXNwb25zZUgAEiwKBmRlbGV0ZRgEIAEoCzIaLmt2c3RvcmUudjEuRGVsZXRlUmVzcG9uc2VIABIxCgliYXRjaF9wdXQYBSABKAsyHC5rdnN0b3JlLnYxLkJhdGNoUHV0UmVzcG9uc2VIABIxCgliYXRjaF9nZXQYBiABKAsyHC5rdnN0b3JlLnYxLkJhdGNoR2V0UmVzcG9uc2VIABIqCgVyYW5nZRgHIAEoCzIZLmt2c3RvcmUudjEuUmFuZ2VSZXNwb25zZUgAEiQKBnN0YXR1cxgIIAEoCzISLmdvb2dsZS5ycGMuU3RhdHVzSAASJgoDdHhuGAkgASgLMhcua3ZzdG9yZS52MS5UeG5SZXNwb25zZUgAEioKBXBhdGNoGAogASgLMhkua3ZzdG9yZS52MS5QYXRjaFJlc3BvbnNlSAASKgoFdG91Y2gYCyABKAsyGS5rdnN0b3JlLnYxLlRvdWNoUmVzcG9uc2VIABIqCgVjb3VudBgMIAEoCzIZLmt2c3RvcmUudjEuQ291bnRSZXNwb25zZUgAEjUKC2dyYW50X2xlYXNlGA0gASgLMh4ua3ZzdG9yZS52MS5HcmFudExlYXNlUmVzcG9uc2VIABI3CgxyZW5ld19sZWFzZXMYDiABKAsyHy5rdnN0b3JlLnYxLlJlbmV3TGVhc2VzUmVzcG9uc2VIABI3CgxyZXZva2VfbGVhc2UYDyABKAsyHy5rdnN0b3JlLnYxLlJldm9rZUxlYXNlUmVzcG9uc2VIABIxCglnZXRfbGVhc2UYECABKAsyHC5rdnN0b3JlLnYxLkdldExlYXNlUmVzcG9uc2VIABI1CgtsaXN0X2xlYXNlcxgRIAEoCzIeLmt2c3RvcmUudjEuTGlzdExlYXNlc1Jlc3BvbnNlSABCCAoGcmVzdWx0Ig4KDFN0YXRzUmVxdWVzdCKlAgoNU3RhdHNSZXNwb25zZRIMCgRrZXlzGAEgASgBEg0KBWJ5dGVzGAIgASgBEhIKCmRpc2tfYnl0ZXMYAyABKAESFAoMbWVtb3J5X2J5dGVzGAQgASgBEj0KCm9wZXJhdGlvbnMYBSADKAsyKS5rdnN0b3JlLnYxLlN0YXRzUmVzcG9uc2UuT3BlcmF0aW9uc0VudHJ5EiYKBnNoYXJkcxgGIAMoCzIWLmt2c3RvcmUudjEuU2hhcmRTdGF0cxIMCgRub2RlGAcgASgJEhYKDnVwdGltZV9zZWNvbmRzGAggASgBEg0KBWV4YWN0GAkgASgIGjEKD09wZXJhdGlvbnNFbnRyeRILCgNrZXkYASABKAkSDQoFdmFsdWUYAiABKAE6AjgBIncKClNoYXJkU3RhdHMSDQoFc2hhcmQYASABKA0SDAoEa2V5cxgCIAEoARINCgVieXRlcxgDIAEoARIPCgd2ZXJzaW9uGAQgASgBEg4KBndyaXRlcxgFIAEoARINCgVyZWFkcxgGIAEoARINCgVleGFjdBgHIAEoCCIQCg5HZXRSaW5nUmVxdWVzdCLEAQoPR2V0UmluZ1Jlc3BvbnNlEg0KBWVwb2NoGAEgASgEEg4KBnNoYXJkcxgCIAEoDRIjCgVub2RlcxgDIAMoCzIULmt2c3RvcmUudjEuUmluZ05vZGUSKQoKcGxhY2VtZW50cxgEIAMoCzIVLmt2c3RvcmUudjEuUmluZ1NoYXJkEikKCmtleV9ncm91cHMYBSABKAsyFS5rdnN0b3JlLnYxLktleUdyb3VwcxIXCg9jbHVzdGVyX3ZlcnNpb24YBiABKA0iMAoJS2V5R3JvdXBzEhEKCWRlbGltaXRlchgBIAEoCRIQCghzZWdtZW50cxgCIAEoDSIzCghSaW5nTm9kZRIKCgJpZBgBIAEoCRIPCgdhZGRyZXNzGAIgASgJEgoKAnVwGAMgASgIIkwKCVJpbmdTaGFyZBINCgVzaGFyZBgBIAEoDRITCgZsZWFkZXIYAiABKA1IAIgBARIQCghyZXBsaWNhcxgDIAMoDUIJCgdfbGVhZGVyKpABCgtDb25zaXN0ZW5jeRIbChdDT05TSVNURU5DWV9VTlNQRUNJRklFRBAAEhwKGENPTlNJU1RFTkNZX0xJTkVBUklaQUJMRRABEhUKEUNPTlNJU1RFTkNZX1NUQUxFEAISFQoRQ09OU0lTVEVOQ1lfTEVBU0UQAxIYChRDT05TSVNURU5DWV9TTkFQU0hPVBAEKoUBCglFdmVudEtpbmQSGgoWRVZFTlRfS0lORF9VTlNQRUNJRklFRBAAEhIKDkVWRU5UX0tJTkRfUFVUEAESFgoSRVZFTlRfS0lORF9ERUxFVEVEEAISFgoSRVZFTlRfS0lORF9FWFBJUkVEEAMSGAoURVZFTlRfS0lORF9VTk1BVENIRUQQBDKrEQoJS3ZTZXJ2aWNlEmwKA1B1dBIWLmt2c3RvcmUudjEuUHV0UmVxdWVzdBoXLmt2c3RvcmUudjEuUHV0UmVzcG9uc2UiNILT5JMCLjoBKloXOgEqGhIvYXBpL3YxL2tleXMve2tleX0aEC9hcGkvdjEva3Yve2tleX0SZgoDR2V0EhYua3ZzdG9yZS52MS5HZXRSZXF1ZXN0Ghcua3ZzdG9yZS52MS5HZXRSZXNwb25zZSIugtPkkwIoWhQSEi9hcGkvdjEva2V5cy97a2V5fRIQL2FwaS92MS9rdi97a2V5fRJvCgZEZWxldGUSGS5rdnN0b3JlLnYxLkRlbGV0ZVJlcXVlc3QaGi5rdnN0b3JlLnYxLkRlbGV0ZVJlc3BvbnNlIi6C0+STAihaFCoSL2FwaS92MS9rZXlzL3trZXl9KhAvYXBpL3YxL2t2L3trZXl9ElYKBVRvdWNoEhgua3ZzdG9yZS52MS5Ub3VjaFJlcXVlc3QaGS5rdnN0b3JlLnYxLlRvdWNoUmVzcG9uc2UiGILT5JMCEjoBKiINL2FwaS92MS90b3VjaBJWCgVQYXRjaBIYLmt2c3RvcmUudjEuUGF0Y2hSZXF1ZXN0Ghkua3ZzdG9yZS52MS5QYXRjaFJlc3BvbnNlIhiC0+STAhI6ASoiDS9hcGkvdjEvcGF0Y2gSaAoIQmF0Y2hQdXQSGy5rdnN0b3JlLnYxLkJhdGNoUHV0UmVxdWVzdBocLmt2c3RvcmUudjEuQmF0Y2hQdXRSZXNwb25zZSIhgtPkkwIbOgdlbnRyaWVzIhAvYXBpL3YxL2t2L2JhdGNoEmYKCEJhdGNoR2V0Ehsua3ZzdG9yZS52MS5CYXRjaEdldFJlcXVlc3QaHC5rdnN0b3JlLnYxLkJhdGNoR2V0UmVzcG9uc2UiH4LT5JMCGToBKiIUL2FwaS92MS9rdi9iYXRjaC1nZXQSTgoDVHhuEhYua3ZzdG9yZS52MS5UeG5SZXF1ZXN0Ghcua3ZzdG9yZS52MS5UeG5SZXNwb25zZSIWgtPkkwIQOgEqIgsvYXBpL3YxL3R4bhJvCgtEZWxldGVSYW5nZRIeLmt2c3RvcmUudjEuRGVsZXRlUmFuZ2VSZXF1ZXN0Gh8ua3ZzdG9yZS52MS5EZWxldGVSYW5nZVJlc3BvbnNlIh+C0+STAhk6ASoiFC9hcGkvdjEvZGVsZXRlLXJhbmdlEmoKBVJhbmdlEhgua3ZzdG9yZS52MS5SYW5nZVJlcXVlc3QaGS5rdnN0b3JlLnYxLlJhbmdlUmVzcG9uc2UiLILT5JMCJloSOgEqIg0vYXBpL3YxL3JhbmdlEhAvYXBpL3YxL2t2L3JhbmdlEmcKBFNjYW4SFy5rdnN0b3JlLnYxLlNjYW5SZXF1ZXN0Ghgua3ZzdG9yZS52MS5TY2FuUmVzcG9uc2UiKoLT5JMCJFoROgEqIgwvYXBpL3YxL3NjYW4SDy9hcGkvdjEva3Yvc2NhbjABEmcKBUNvdW50Ehgua3ZzdG9yZS52MS5Db3VudFJlcXVlc3QaGS5rdnN0b3JlLnYxLkNvdW50UmVzcG9uc2UiKYLT5JMCI1oSOgEqIg0vYXBpL3YxL2NvdW50Eg0vYXBpL3YxL2NvdW50EmkKBVdhdGNoEhgua3ZzdG9yZS52MS5XYXRjaFJlcXVlc3QaGS5rdnN0b3JlLnYxLldhdGNoUmVzcG9uc2UiKYLT5JMCI1oSOgEqIg0vYXBpL3YxL3dhdGNoEg0vYXBpL3YxL3dhdGNoMAESYgoEUG9sbBIXLmt2c3RvcmUudjEuUG9sbFJlcXVlc3QaGC5rdnN0b3JlLnYxLlBvbGxSZXNwb25zZSIngtPkkwIhWhE6ASoiDC9hcGkvdjEvcG9sbBIML2FwaS92MS9wb2xsEmYKCkdyYW50TGVhc2USHS5rdnN0b3JlLnYxLkdyYW50TGVhc2VSZXF1ZXN0Gh4ua3ZzdG9yZS52MS5HcmFudExlYXNlUmVzcG9uc2UiGYLT5JMCEzoBKiIOL2FwaS92MS9sZWFzZXMSbwoLUmVuZXdMZWFzZXMSHi5rdnN0b3JlLnYxLlJlbmV3TGVhc2VzUmVxdWVzdBofLmt2c3RvcmUudjEuUmVuZXdMZWFzZXNSZXNwb25zZSIfgtPkkwIZOgEqIhQvYXBpL3YxL3JlbmV3LWxlYXNlcxJrCgtSZXZva2VMZWFzZRIeLmt2c3RvcmUudjEuUmV2b2tlTGVhc2VSZXF1ZXN0Gh8ua3ZzdG9yZS52MS5SZXZva2VMZWFzZVJlc3BvbnNlIhuC0+STAhUqEy9hcGkvdjEvbGVhc2VzL3tpZH0SYgoIR2V0TGVhc2USGy5rdnN0b3JlLnYxLkdldExlYXNlUmVxdWVzdBocLmt2c3RvcmUudjEuR2V0TGVhc2VSZXNwb25zZSIbgtPkkwIVEhMvYXBpL3YxL2xlYXNlcy97aWR9EmMKCkxpc3RMZWFzZXMSHS5rdnN0b3JlLnYxLkxpc3RMZWFzZXNSZXF1ZXN0Gh4ua3ZzdG9yZS52MS5MaXN0TGVhc2VzUmVzcG9uc2UiFoLT5JMCEBIOL2FwaS92MS9sZWFzZXMSRgoHU2Vzc2lvbhIaLmt2c3RvcmUudjEuU2Vzc2lvblJlcXVlc3QaGy5rdnN0b3JlLnYxLlNlc3Npb25SZXNwb25zZSgBMAESVgoFU3RhdHMSGC5rdnN0b3JlLnYxLlN0YXRzUmVxdWVzdBoZLmt2c3RvcmUudjEuU3RhdHNSZXNwb25zZSIYgtPkkwISEhAvYXBpL3YxL2t2L3N0YXRzElgKB0dldFJpbmcSGi5rdnN0b3JlLnYxLkdldFJpbmdSZXF1ZXN0Ghsua3ZzdG9yZS52MS5HZXRSaW5nUmVzcG9uc2UiFILT5JMCDhIML2FwaS92MS9yaW5nQmEKFGlvLmdpdGh1Yi5rdnN0b3JlLnYxQgdLdlByb3RvUAFaPmdpdGh1Yi5jb20va3ZzdG9yZS9rdnN0b3JlL2NsaWVudHMvZ28vZ2VuL2t2c3RvcmUvdjE7a3ZzdG9yZXYxYgZwcm90bzM", [file_google_api_annotations, file_google_rpc_status]), PutRequestSchema = /* @__PURE__ */ messageDesc(file_kvstore_v1_kv, 0);
var GetRequestSchema = /* @__PURE__ */ messageDesc(file_kvstore_v1_kv, 2);
var DeleteRequestSchema = /* @__PURE__ */ messageDesc(file_kvstore_v1_kv, 4);
var BatchPutRequestSchema = /* @__PURE__ */ messageDesc(file_kvstore_v1_kv, 10);
var BatchGetRequestSchema = /* @__PURE__ */ messageDesc(file_kvstore_v1_kv, 12);
var TxnRequestSchema = /* @__PURE__ */ messageDesc(file_kvstore_v1_kv, 14);
var FieldTestSchema = /* @__PURE__ */ messageDesc(file_kvstore_v1_kv, 16), OperationSchema = /* @__PURE__ */ messageDesc(file_kvstore_v1_kv, 17);
var DeleteRangeRequestSchema = /* @__PURE__ */ messageDesc(file_kvstore_v1_kv, 28);
var ItemSchema = /* @__PURE__ */ messageDesc(file_kvstore_v1_kv, 30), RangeRequestSchema = /* @__PURE__ */ messageDesc(file_kvstore_v1_kv, 31);
var ScanRequestSchema = /* @__PURE__ */ messageDesc(file_kvstore_v1_kv, 33);
var CountRequestSchema = /* @__PURE__ */ messageDesc(file_kvstore_v1_kv, 35);
var WatchRequestSchema = /* @__PURE__ */ messageDesc(file_kvstore_v1_kv, 37);
var KvService = /* @__PURE__ */ serviceDesc(file_kvstore_v1_kv, 0);

// ../clients/typescript/gen/google/rpc/error_details_pb.ts
var file_google_rpc_error_details = /* @__PURE__ */ fileDesc("Ch5nb29nbGUvcnBjL2Vycm9yX2RldGFpbHMucHJvdG8SCmdvb2dsZS5ycGMikwEKCUVycm9ySW5mbxIOCgZyZWFzb24YASABKAkSDgoGZG9tYWluGAIgASgJEjUKCG1ldGFkYXRhGAMgAygLMiMuZ29vZ2xlLnJwYy5FcnJvckluZm8uTWV0YWRhdGFFbnRyeRovCg1NZXRhZGF0YUVudHJ5EgsKA2tleRgBIAEoCRINCgV2YWx1ZRgCIAEoCToCOAEiOwoJUmV0cnlJbmZvEi4KC3JldHJ5X2RlbGF5GAEgASgLMhkuZ29vZ2xlLnByb3RvYnVmLkR1cmF0aW9uIjIKCURlYnVnSW5mbxIVCg1zdGFja19lbnRyaWVzGAEgAygJEg4KBmRldGFpbBgCIAEoCSKPAwoMUXVvdGFGYWlsdXJlEjYKCnZpb2xhdGlvbnMYASADKAsyIi5nb29nbGUucnBjLlF1b3RhRmFpbHVyZS5WaW9sYXRpb24axgIKCVZpb2xhdGlvbhIPCgdzdWJqZWN0GAEgASgJEhMKC2Rlc2NyaXB0aW9uGAIgASgJEhMKC2FwaV9zZXJ2aWNlGAMgASgJEhQKDHF1b3RhX21ldHJpYxgEIAEoCRIQCghxdW90YV9pZBgFIAEoCRJRChBxdW90YV9kaW1lbnNpb25zGAYgAygLMjcuZ29vZ2xlLnJwYy5RdW90YUZhaWx1cmUuVmlvbGF0aW9uLlF1b3RhRGltZW5zaW9uc0VudHJ5EhMKC3F1b3RhX3ZhbHVlGAcgASgDEh8KEmZ1dHVyZV9xdW90YV92YWx1ZRgIIAEoA0gAiAEBGjYKFFF1b3RhRGltZW5zaW9uc0VudHJ5EgsKA2tleRgBIAEoCRINCgV2YWx1ZRgCIAEoCToCOAFCFQoTX2Z1dHVyZV9xdW90YV92YWx1ZSKVAQoTUHJlY29uZGl0aW9uRmFpbHVyZRI9Cgp2aW9sYXRpb25zGAEgAygLMikuZ29vZ2xlLnJwYy5QcmVjb25kaXRpb25GYWlsdXJlLlZpb2xhdGlvbho/CglWaW9sYXRpb24SDAoEdHlwZRgBIAEoCRIPCgdzdWJqZWN0GAIgASgJEhMKC2Rlc2NyaXB0aW9uGAMgASgJIswBCgpCYWRSZXF1ZXN0Ej8KEGZpZWxkX3Zpb2xhdGlvbnMYASADKAsyJS5nb29nbGUucnBjLkJhZFJlcXVlc3QuRmllbGRWaW9sYXRpb24afQoORmllbGRWaW9sYXRpb24SDQoFZmllbGQYASABKAkSEwoLZGVzY3JpcHRpb24YAiABKAkSDgoGcmVhc29uGAMgASgJEjcKEWxvY2FsaXplZF9tZXNzYWdlGAQgASgLMhwuZ29vZ2xlLnJwYy5Mb2NhbGl6ZWRNZXNzYWdlIjcKC1JlcXVlc3RJbmZvEhIKCnJlcXVlc3RfaWQYASABKAkSFAoMc2VydmluZ19kYXRhGAIgASgJImAKDFJlc291cmNlSW5mbxIVCg1yZXNvdXJjZV90eXBlGAEgASgJEhUKDXJlc291cmNlX25hbWUYAiABKAkSDQoFb3duZXIYAyABKAkSEwoLZGVzY3JpcHRpb24YBCABKAkiVgoESGVscBIkCgVsaW5rcxgBIAMoCzIVLmdvb2dsZS5ycGMuSGVscC5MaW5rGigKBExpbmsSEwoLZGVzY3JpcHRpb24YASABKAkSCwoDdXJsGAIgASgJIjMKEExvY2FsaXplZE1lc3NhZ2USDgoGbG9jYWxlGAEgASgJEg8KB21lc3NhZ2UYAiABKAlCbAoOY29tLmdvb2dsZS5ycGNCEUVycm9yRGV0YWlsc1Byb3RvUAFaP2dvb2dsZS5nb2xhbmcub3JnL2dlbnByb3RvL2dvb2dsZWFwaXMvcnBjL2VycmRldGFpbHM7ZXJyZGV0YWlsc6ICA1JQQ2IGcHJvdG8z", [file_google_protobuf_duration]), ErrorInfoSchema = /* @__PURE__ */ messageDesc(file_google_rpc_error_details, 0), RetryInfoSchema = /* @__PURE__ */ messageDesc(file_google_rpc_error_details, 1);

// ../clients/typescript/src/errors.ts
var DOMAIN = "kvstore", CODES = {
  [Code.Canceled]: "CANCELLED",
  [Code.Unknown]: "UNKNOWN",
  [Code.InvalidArgument]: "INVALID_ARGUMENT",
  [Code.DeadlineExceeded]: "DEADLINE_EXCEEDED",
  [Code.NotFound]: "NOT_FOUND",
  [Code.AlreadyExists]: "ALREADY_EXISTS",
  [Code.PermissionDenied]: "PERMISSION_DENIED",
  [Code.ResourceExhausted]: "RESOURCE_EXHAUSTED",
  [Code.FailedPrecondition]: "FAILED_PRECONDITION",
  [Code.Aborted]: "ABORTED",
  [Code.OutOfRange]: "OUT_OF_RANGE",
  [Code.Unimplemented]: "UNIMPLEMENTED",
  [Code.Internal]: "INTERNAL",
  [Code.Unavailable]: "UNAVAILABLE",
  [Code.DataLoss]: "DATA_LOSS",
  [Code.Unauthenticated]: "UNAUTHENTICATED"
}, KINDS_BY_REASON = /* @__PURE__ */ new Map([
  ["OUTCOME_UNKNOWN", "outcome-unknown"],
  ["KEY_NOT_FOUND", "key-not-found"],
  ["FIELD_NOT_FOUND", "field-not-found"],
  ["LEASE_NOT_FOUND", "lease-not-found"],
  ["PATCH_FAILED", "patch-failed"]
]), KvError = class extends Error {
  constructor(kind, code, reason, message, metadata = {}, options) {
    super(message, options);
    this.kind = kind;
    this.code = code;
    this.reason = reason;
    this.metadata = metadata;
  }
  kind;
  code;
  reason;
  metadata;
  name = "KvError";
};
function invalid(reason, message) {
  return new KvError("invalid-argument", "INVALID_ARGUMENT", reason, message);
}
function undefinedOn(kind) {
  return (error) => {
    if (!(error instanceof KvError && error.kind === kind))
      throw error;
  };
}
function cancelled(signal, outcomeUnknown) {
  let kind = outcomeUnknown ? "outcome-unknown" : "other";
  return new KvError(kind, "CANCELLED", "", "the call was cancelled", {}, { cause: signal.reason });
}
function settles({ kind, code, reason }) {
  return kind === "version-mismatch" || reason !== "" && ["INVALID_ARGUMENT", "NOT_FOUND", "FAILED_PRECONDITION"].includes(code);
}
function failureOf(thrown, write, late = !1) {
  let cause = ConnectError.from(thrown), info = cause.findDetails(ErrorInfoSchema).find((info2) => info2.domain === DOMAIN);
  if (info === void 0) {
    let refused = unconnected(cause);
    return { error: refused === void 0 ? bare(cause, late ? Code.DeadlineExceeded : cause.code, write) : unreachable(refused, cause), retryAfterMs: 0, unsent: refused !== void 0 };
  }
  let delay = cause.findDetails(RetryInfoSchema)[0]?.retryDelay, retryAfterMs = delay === void 0 ? 0 : Number(delay.seconds) * 1e3 + delay.nanos / 1e6, kind = KINDS_BY_REASON.get(info.reason) ?? kindOf(cause.code, info.reason);
  return { error: new KvError(kind, CODES[cause.code], info.reason, cause.rawMessage, info.metadata, { cause }), retryAfterMs, unsent: !1 };
}
function kindOf(code, reason) {
  switch (code) {
    case Code.InvalidArgument:
      return "invalid-argument";
    case Code.Aborted:
      return reason === "VERSION_MISMATCH" ? "version-mismatch" : "other";
    case Code.ResourceExhausted:
      return "overloaded";
    case Code.Unavailable:
      return "unavailable";
    case Code.DeadlineExceeded:
      return "deadline-exceeded";
    case Code.DataLoss:
      return "corruption";
    case Code.Unauthenticated:
      return "unauthenticated";
    case Code.PermissionDenied:
      return "permission-denied";
    default:
      return "other";
  }
}
function bare(cause, code, write) {
  let fail = (kind, code2) => new KvError(kind, code2, "", cause.rawMessage, {}, { cause });
  switch (code) {
    case Code.DeadlineExceeded:
      return fail(write ? "outcome-unknown" : "deadline-exceeded", "DEADLINE_EXCEEDED");
    case Code.ResourceExhausted:
      return fail(write ? "outcome-unknown" : "overloaded", "RESOURCE_EXHAUSTED");
    // Connect reports ABORTED for a connection reset, UNKNOWN for a failed fetch, INTERNAL for a truncated response and
    // CANCELLED for a stream that the peer cancelled. All of them are transport failures.
    case Code.Unavailable:
    case Code.Aborted:
    case Code.Unknown:
    case Code.Internal:
    case Code.Canceled:
      return fail(write ? "outcome-unknown" : "unavailable", "UNAVAILABLE");
    default:
      return fail(kindOf(code, ""), CODES[code]);
  }
}
var CAUSES_MAX = 8;
function unconnected(thrown, causesMax = CAUSES_MAX) {
  if (!(thrown instanceof Error) || causesMax === 0)
    return;
  let { syscall, errors, cause, message } = thrown;
  if (errors !== void 0 && errors.length > 0) {
    let whys = errors.map((each) => unconnected(each, causesMax - 1));
    return whys.includes(void 0) ? void 0 : whys.join(", ");
  }
  return syscall === "connect" || syscall === "getaddrinfo" ? message : unconnected(cause, causesMax - 1);
}
function unreachable(why, cause) {
  return new KvError("unavailable", "UNAVAILABLE", "", `no connection to a node, nothing was sent: ${why}`, {}, { cause });
}

// ../clients/typescript/src/arguments.ts
var U32_MAX = 4294967295, U64_MAX = 0xffffffffffffffffn;
function text(value, what, reason) {
  if (typeof value != "string" || /\p{Surrogate}/u.test(value))
    throw invalid(reason, `${what} must be a string without lone surrogates`);
  return value;
}
function keyText(key) {
  return text(key, "a key", "INVALID_KEY");
}
function valueText(value) {
  return text(value, "a value", "INVALID_JSON");
}
function pointerText(pointer) {
  return text(pointer, "a pointer", "INVALID_POINTER");
}
function pointerOf({ pointer }) {
  return pointer === void 0 ? {} : { pointer: pointerText(pointer) };
}
function only(given, names, what) {
  let [name, ...more] = names.filter((name2) => given[name2] !== void 0);
  if (name === void 0 || more.length > 0)
    throw invalid("INVALID_REQUEST", `${what} must have one of ${names.join(", ")}`);
  return name;
}
function rawBytes(value) {
  if (!(value instanceof Uint8Array))
    throw invalid("INVALID_VALUE", "the raw value must be a Uint8Array");
  return new Uint8Array(value);
}
function uint(name, value, reason, max = U32_MAX) {
  if (!Number.isInteger(value) || value < 0 || value > max)
    throw invalid(reason, `${name} is ${value}; it must be a whole number from 0 to ${max}`);
  return value;
}
function version(name, value) {
  return uint64(name, value, "INVALID_VERSION");
}
function leaseId(value) {
  return uint64("the lease id", value, "INVALID_REQUEST");
}
function uint64(name, value, reason) {
  if (typeof value != "bigint" || value < 0n || value > U64_MAX)
    throw invalid(reason, `${name} is ${String(value)}; it must be a bigint from 0n to ${U64_MAX}n`);
  return value;
}
function expiry({ ttl }) {
  return ttl === void 0 ? {} : { ttl: ttlSeconds(ttl) };
}
function lifetime(options) {
  let { keepTtl, lease } = options;
  return { ...expiry(options), keepTtl: keepTtl === !0, ...lease !== void 0 && { lease: leaseId(lease) } };
}
function touchTtl(ttl) {
  return ttl === null ? {} : { ttl: ttlSeconds(ttl) };
}
function ttlSeconds(ttl) {
  if (!Number.isFinite(ttl) || ttl < 0 || ttl > U32_MAX)
    throw invalid("INVALID_TTL", `ttl is ${ttl}; it must be a number of seconds above 0 and at most ${U32_MAX}`);
  return Math.ceil(ttl);
}
function idOf(requestId) {
  return requestId === void 0 ? randomId() : text(requestId, "requestId", "INVALID_REQUEST_ID");
}
function randomId() {
  return Array.from(crypto.getRandomValues(new Uint8Array(16)), (byte) => byte.toString(16).padStart(2, "0")).join("");
}

// ../clients/typescript/src/entry.ts
var Entry = class {
  key;
  /** The version of the write that stored it. */
  version;
  /** Seconds left until the key expires, rounded up, or `undefined` if it does not expire. */
  ttl;
  /** The JSON text, byte for byte as it was stored. */
  text;
  /** The bytes of a value that was stored with `putRaw`. */
  raw;
  /** @internal */
  constructor({ key, version: version2, ttl, lease, content }) {
    this.key = key, this.version = version2, this.ttl = ttl, this.text = content.case === "value" ? content.value : void 0, this.raw = content.case === "raw" ? content.value : void 0, lease !== void 0 && (this.lease = lease);
  }
  /** Decodes the value with `JSON.parse`. Numbers above 2^53 lose precision; use `text` for their exact digits. */
  json() {
    if (this.text === void 0) {
      let what = this.raw === void 0 ? "was read without its value (keysOnly)" : "holds raw bytes, not JSON";
      throw new TypeError(`the entry of key ${JSON.stringify(this.key)} ${what}`);
    }
    return JSON.parse(this.text);
  }
  /**
   * Serializes the entry for `JSON.stringify`, with `version` and `lease` as decimal strings and `raw` as base64.
   * There is no inverse; pass `BigInt(version)` to `ifVersion`.
   */
  toJSON() {
    let { key, version: version2, ttl, lease, text: text2, raw } = this;
    return {
      key,
      version: version2.toString(),
      ...ttl !== void 0 && { ttl },
      ...lease !== void 0 && { lease: lease.toString() },
      ...text2 !== void 0 && { text: text2 },
      ...raw !== void 0 && { raw: base64Encode(raw) }
    };
  }
};

// ../clients/typescript/src/json.ts
var UNDEFINED = { path: "", what: "undefined" };
function jsonText(value, name = "value") {
  let text2, refused;
  try {
    text2 = JSON.stringify(value);
  } catch (thrown) {
    refused = thrown;
  }
  let fault = faultOf(value, "", []);
  if (fault !== void 0) {
    let message = `${name}${fault.path} is ${fault.what}, which JSON cannot express`;
    throw fault.thrown ? new TypeError(message, { cause: refused }) : invalid("INVALID_JSON", message);
  }
  if (text2 === void 0)
    throw refused;
  return text2;
}
function faultOf(given, key, around) {
  let value = written(given, String(key));
  switch (typeof value) {
    case "string":
    case "boolean":
      return;
    case "number":
      return Number.isFinite(value) ? void 0 : { path: "", what: String(value) };
    case "undefined":
      return UNDEFINED;
    case "bigint":
      return { path: "", what: "a bigint", thrown: !0 };
    case "function":
    case "symbol":
      return { path: "", what: `a ${typeof value}` };
  }
  let object = value;
  if (object === null)
    return given instanceof Date ? { path: "", what: "an invalid date" } : void 0;
  if (around.includes(object))
    return { path: "", what: "an object that contains itself", thrown: !0 };
  if (object instanceof Map || object instanceof Set || object instanceof Promise)
    return { path: "", what: `a ${object.constructor.name}` };
  around.push(object);
  let fault = Array.isArray(object) ? faultInArray(object, around) : faultInObject(object, around);
  return around.pop(), fault;
}
function faultInArray(items, around) {
  for (let index = 0; index < items.length; index++) {
    let fault = faultOf(items[index], index, around);
    if (fault !== void 0)
      return { ...fault, path: `[${index}]${fault.path}` };
  }
}
function faultInObject(members, around) {
  for (let key of Object.keys(members)) {
    let fault = faultOf(members[key], key, around);
    if (fault !== void 0 && fault !== UNDEFINED) {
      let step = /^[\p{L}_$][\p{L}\p{N}_$]*$/u.test(key) ? `.${key}` : `[${JSON.stringify(key)}]`;
      return { ...fault, path: step + fault.path };
    }
  }
}
function written(value, key) {
  if (typeof value == "object" && value !== null || typeof value == "bigint") {
    let { toJSON } = value;
    return typeof toJSON == "function" ? toJSON.call(value, key) : value;
  }
  return value;
}

// ../clients/typescript/src/options.ts
var CALL = { timeoutMs: "other", signal: "other", headers: "object" }, WRITE = { requestId: "other", ...CALL }, READ = { consistency: "other", ...CALL }, BOUNDS = { prefix: "other", start: "other", end: "other" }, QUERY = { filter: "list", fields: "list" }, SCAN = { ...BOUNDS, limit: "other", reverse: "flag", keysOnly: "flag", ...QUERY, ...READ }, EXPIRY = { ttl: "other", keepTtl: "flag", lease: "other" }, CAMPAIGN = { ttl: "other", timeoutMs: "other", signal: "other" }, PATCH = { value: "other", text: "other", create: "flag" }, CONTENT = { value: "other", text: "other", raw: "other" }, SCHEMAS = {
  client: {
    endpoints: "other",
    security: "other",
    token: "other",
    transport: "other",
    timeoutMs: "other",
    routing: "flag",
    connect: "other"
  },
  call: CALL,
  read: READ,
  write: WRITE,
  get: { pointer: "other", ...READ },
  patch: { create: "flag", ifVersion: "other", ...WRITE },
  put: { ...EXPIRY, ifVersion: "other", ...WRITE },
  delete: { ifVersion: "other", ...WRITE },
  deleteRange: { ...BOUNDS, all: "flag", ...CALL },
  batchPut: { ttl: "other", perShard: "flag", ...WRITE },
  txn: { when: "list", do: "list", otherwise: "list", ...WRITE },
  scan: SCAN,
  range: { pageSize: "other", ...SCAN },
  listFolder: { delimiter: "other", pageSize: "other", ...SCAN },
  count: { ...BOUNDS, filter: "list", ...READ },
  getLease: { keys: "flag", ...CALL },
  listLeases: { pageSize: "other", ...CALL },
  lock: { value: "other", ...CAMPAIGN },
  campaign: CAMPAIGN,
  observe: { signal: "other" },
  watch: {
    keys: "list",
    prefixes: "list",
    ...BOUNDS,
    token: "other",
    state: "flag",
    keysOnly: "flag",
    ...QUERY,
    progress: "flag",
    signal: "other"
  },
  cache: { filter: "list", maxKeys: "other", maxBytes: "other", timeoutMs: "other", signal: "other" },
  expiry: EXPIRY,
  none: {},
  condition: { key: "other", exists: "flag", version: "other", ...CONTENT, field: "object", lease: "other" },
  fieldTest: { pointer: "other", exists: "flag", op: "other", value: "other", text: "other" },
  putOperation: { put: "other", ...CONTENT, ...EXPIRY },
  getOperation: { get: "other" },
  deleteOperation: { delete: "other" },
  addOperation: { add: "other", by: "other", pointer: "other", ttl: "other" },
  touchOperation: { touch: "other", ttl: "other" },
  mergePatchOperation: { mergePatch: "other", ...PATCH },
  jsonPatchOperation: { jsonPatch: "other", ...PATCH }
}, ALL_OPTIONS = new Set(Object.values(SCHEMAS).flatMap(Object.keys)), SYNONYMS = {
  start: ["startkey", "from", "gte"],
  end: ["endkey", "rangeend", "to", "lt"],
  prefix: ["prefixes"],
  when: ["conditions", "if", "compare"],
  do: ["operations", "ops", "then", "success"],
  otherwise: ["else", "failure"],
  ifVersion: ["version", "ifmatch", "ifabsent", "expectedversion"],
  version: ["ifversion"],
  ttl: ["ttlseconds", "expiry", "expires", "expiresin"],
  timeoutMs: ["timeout", "deadline"],
  signal: ["abortsignal"],
  token: ["watchtoken"],
  endpoints: ["url", "host", "address"],
  filter: ["where"],
  pointer: ["path"],
  routing: ["route"],
  by: ["value", "amount", "delta"]
}, EXPECTED_VALUES = {
  flag: { description: "true or false", test: (value) => typeof value == "boolean" },
  list: { description: "a list", test: isList },
  object: { description: "a plain object", test: isPlainObject }
};
function isList(value) {
  return typeof value == "object" && value !== null && Symbol.iterator in value;
}
function isPlainObject(value) {
  return Object.prototype.toString.call(value) === "[object Object]";
}
function checkOptions(where, options, schema) {
  if (!isPlainObject(options))
    throw invalid("INVALID_OPTION", `${where}: options must be an object, not ${typeName(options)}`);
  let values = options;
  for (let name in values) {
    let value = values[name], type = Object.hasOwn(schema, name) ? schema[name] : void 0;
    if (type === void 0) {
      if (value !== void 0 || !ALL_OPTIONS.has(name))
        throw invalid("INVALID_OPTION", `${where}: ${unknownOption(name, Object.keys(schema))}`);
    } else if (type !== "other" && value !== void 0 && value !== null && !EXPECTED_VALUES[type].test(value))
      throw invalid("INVALID_OPTION", `${where}: ${name} must be ${EXPECTED_VALUES[type].description}, not ${typeName(value)}`);
  }
}
function rejectOptions(method, extra) {
  isPlainObject(extra) && checkOptions(method, extra, SCHEMAS.none);
}
function checkClientOptions(options) {
  checkOptions("Client", options, SCHEMAS.client);
  let transport2 = options.transport ?? "grpc";
  if (transport2 !== "grpc" && transport2 !== "grpc-web")
    throw invalid("INVALID_OPTION", `Client: transport is "${String(transport2)}"; allowed are grpc, grpc-web`);
}
function typeName(value) {
  return Object.prototype.toString.call(value).slice(8, -1);
}
function unknownOption(name, allowed) {
  let suggestion = closestOption(name, allowed), hint = suggestion === void 0 ? "." : `; did you mean "${suggestion}"?`;
  return `unknown option ${JSON.stringify(name)}${hint} Allowed options: ${allowed.join(", ") || "none"}`;
}
function closestOption(name, allowed) {
  let normalized = name.toLowerCase().replace(/[-_]/g, ""), tolerance = Math.min(2, Math.floor(normalized.length / 3));
  return allowed.find((option) => option.toLowerCase() === normalized || SYNONYMS[option]?.includes(normalized)) ?? allowed.find((option) => withinEditDistance(normalized, option.toLowerCase(), tolerance));
}
function withinEditDistance(a4, b, edits) {
  if (a4 === "" || b === "")
    return a4.length + b.length <= edits;
  let [restA, restB] = [a4.slice(1), b.slice(1)];
  return a4[0] === b[0] ? withinEditDistance(restA, restB, edits) : edits > 0 && (withinEditDistance(restA, restB, edits - 1) || withinEditDistance(restA, b, edits - 1) || withinEditDistance(a4, restB, edits - 1));
}

// ../clients/typescript/src/documents.ts
var TESTS = { "==": "equal", "!=": "notEqual", "<": "less", "<=": "lessOrEqual", ">": "greater", ">=": "greaterOrEqual" };
function fieldTestMessage(test, where) {
  checkOptions(where, test, SCHEMAS.fieldTest);
  let given = test, pointer = pointerText(given.pointer), operand = only(given, ["exists", "value", "text"], where);
  if (only(given, ["exists", "op"], where) === "exists")
    return create(FieldTestSchema, { pointer, test: { case: "exists", value: given.exists === !0 } });
  let op = given.op;
  if (!Object.hasOwn(TESTS, op))
    throw invalid("INVALID_REQUEST", `${where}: op is "${op}"; allowed values are ${Object.keys(TESTS).join(", ")}`);
  let value = operand === "text" ? valueText(given.text) : jsonText(given.value);
  return create(FieldTestSchema, { pointer, test: { case: TESTS[op], value } });
}
function queryOf({ filter, fields }) {
  return {
    filter: Array.from(filter ?? [], (test, index) => fieldTestMessage(test, `filter[${index}]`)),
    fields: Array.from(fields ?? [], pointerText)
  };
}
function queryNeedsV3({ filter, fields }) {
  return filter.length > 0 || fields.length > 0;
}
function folderItems({ items, prefixes }, reverse) {
  let keyOf = (item) => typeof item == "string" ? item : item.key;
  return [...items.map((item) => new Entry(item)), ...prefixes].sort((a4, b) => (reverse ? -1 : 1) * compareKeys(keyOf(a4), keyOf(b)));
}
function compareKeys(a4, b) {
  let index = 0;
  for (; index < a4.length && a4[index] === b[index]; )
    index++;
  return (a4.codePointAt(index) ?? -1) - (b.codePointAt(index) ?? -1);
}

// ../clients/typescript/src/lease.ts
var RETRY_MS = 50, RENEWAL_TIMEOUT_MAX_MS = 5e3, TIMER_MAX_MS = 2147483647, Lease = class {
  /** @internal */
  constructor(client, calls, id, ttl, sent, headers) {
    this.id = id;
    this.ttl = ttl;
    this.#client = client, this.#calls = calls, this.#sent = sent, this.#headers = headers, this.#keepAlive(), this.#watchDeadline();
  }
  id;
  ttl;
  #client;
  #calls;
  /** The grant's headers. Later calls repeat them, because they may identify the lease's owner. */
  #headers;
  #loss = new AbortController();
  /** When the grant or the last successful renewal was sent. */
  #sent;
  #lastError;
  #closed = !1;
  /** Aborts when the lease is lost. Its reason is a `lease-not-found` error. */
  get signal() {
    return this.#updateLoss(), this.#loss.signal;
  }
  /** True if the lease has ended, was not renewed in time or was closed. Loss is final. */
  get lost() {
    return this.signal.aborted;
  }
  /** Milliseconds until the lease is lost unless it is renewed, or 0 if it is lost. */
  get timeLeftMs() {
    let leftMs = this.#updateLoss();
    return this.#loss.signal.aborted ? 0 : leftMs;
  }
  /** Stops the renewals and revokes the lease, which deletes its keys. After an error, the lease expires. */
  async close(options = {}) {
    checkOptions("Lease.close", options, SCHEMAS.call);
    let open = this.open;
    this.#closed = !0, this.stop("was closed"), open && await this.#client.revokeLease(this.id, { headers: this.#headers, ...options });
  }
  /** For `await using`. It ignores errors, because the lease expires anyway. */
  async [Symbol.asyncDispose]() {
    await this.close().catch(() => {
    });
  }
  /** @internal False once the handle or its client is closed. */
  get open() {
    return !this.#closed && !this.#calls.closed;
  }
  /** @internal Stops the renewals and signals the loss. */
  stop(why) {
    if (!this.#loss.signal.aborted) {
      let message = `lease ${this.id} ${why}`;
      this.#loss.abort(new KvError("lease-not-found", "NOT_FOUND", "LEASE_NOT_FOUND", message, {}, { cause: this.#lastError }));
    }
  }
  /** Checks the clock, because timers fire late in a paused or busy process. Returns the time until the deadline. */
  #updateLoss() {
    let leftMs = this.#sent + 1e3 * this.ttl - this.#calls.clock.now();
    return this.#calls.closed ? this.stop("is no longer renewed, because the client is closed") : leftMs <= 0 && this.stop(`was not renewed within its ttl of ${this.ttl} s`), leftMs;
  }
  /** Signals the loss on time, even if a transport does not honor a renewal's timeout. */
  async #watchDeadline() {
    for (; !this.lost; )
      await this.#sleep(1 / 0);
  }
  async #keepAlive() {
    let { clock: clock2 } = this.#calls, ttlMs = 1e3 * this.ttl;
    for (; ; ) {
      await this.#sleep(this.#lastError === void 0 ? this.#sent + ttlMs / 3 - clock2.now() : RETRY_MS);
      let timeoutMs = Math.min(ttlMs / 6, RENEWAL_TIMEOUT_MAX_MS, this.timeLeftMs);
      if (timeoutMs === 0)
        return;
      let sent = clock2.now();
      try {
        let ended = await this.#client.renewLeases([this.id], { timeoutMs, signal: this.signal, headers: this.#headers });
        this.#lastError = void 0, ended.length > 0 ? this.stop("has expired or was revoked") : this.lost || (this.#sent = sent);
      } catch (error) {
        this.#lastError = error;
      }
    }
  }
  /** Sleeps, but not beyond the deadline or the loss. */
  #sleep(ms) {
    return this.#calls.sleep(Math.max(Math.min(ms, this.timeLeftMs, TIMER_MAX_MS), 0), this.#loss.signal);
  }
};

// ../clients/typescript/src/calls.ts
var RETRIES_MAX = 10, BACKOFF_FIRST_MS = 50, BACKOFF_MAX_MS = 2e3, UNREACHABLE_MS = 900, TIMEOUT_MAX_MS = 99999999;
function backoffMs(n2, random) {
  return random * Math.min(BACKOFF_MAX_MS, BACKOFF_FIRST_MS * 2 ** (n2 - 1));
}
function sleep(ms, signal) {
  return new Promise((resolve, reject) => {
    let abort = () => {
      clearTimeout(timer), reject(signal?.reason);
    }, timer = setTimeout(() => {
      signal?.removeEventListener("abort", abort), resolve();
    }, ms);
    signal?.addEventListener("abort", abort, { once: !0 });
  });
}
var SYSTEM_CLOCK = { now: () => performance.now(), random: Math.random, sleep }, Calls = class {
  #endpoints;
  #open;
  /** The default timeout for calls. */
  timeoutMs;
  clock;
  /** Opened at first use. */
  #channels = /* @__PURE__ */ new Map();
  /** Index of the endpoint that the next attempt goes to. */
  #current = 0;
  #closed = !1;
  /** Callbacks that cancel waits and streams when the client is closed. */
  #endings = /* @__PURE__ */ new Set();
  /** Routes keys to their replicas. If `undefined`, every call goes to an endpoint. */
  router;
  /** The number of calls in flight with the policy `leader-unless-busy`. */
  writes = 0;
  constructor(endpoints, open, timeoutMs, clock2) {
    this.#endpoints = endpoints, this.#open = open, this.timeoutMs = checkedTimeoutMs(timeoutMs), this.clock = clock2;
  }
  get closed() {
    return this.#closed;
  }
  /** The first endpoint's scheme, such as `https:`. Routing requires that all endpoints use the same scheme. */
  get scheme() {
    return new URL(this.#endpoints[0]).protocol;
  }
  get endpoints() {
    return this.#endpoints.length;
  }
  close() {
    this.#closed = !0, this.#endings.forEach((end) => end());
    for (let { channel } of this.#channels.values())
      channel.close?.();
  }
  /** Calls `end` when the client is closed. Returns a function that undoes this. */
  onClose(end) {
    return this.#endings.add(end), () => {
      this.#endings.delete(end);
    };
  }
  /** Waits, or ends early when `signal` fires or the client is closed. */
  async sleep(ms, signal) {
    if (this.#closed)
      return;
    let wake = new AbortController(), end = () => wake.abort(), forget = this.onClose(end);
    signal?.addEventListener("abort", end), await this.clock.sleep(ms, wake.signal).catch(() => {
    }), signal?.removeEventListener("abort", end), forget();
  }
  /** Throws when the caller has cancelled or the client is closed. */
  check(signal) {
    if (this.#closed)
      throw closed();
    if (signal?.aborted)
      throw cancelled(signal, !1);
  }
  /** Returns the deadline of a call that begins now. */
  deadline({ timeoutMs = this.timeoutMs }) {
    return this.clock.now() + checkedTimeoutMs(timeoutMs);
  }
  /**
   * Runs `attempt` until it succeeds, the error is not retryable, or time runs out. If `write` is true, every attempt
   * must carry the same request id. The first attempt follows `route`. After a follower, the call retries at the leader,
   * and after the leader at the endpoints.
   */
  async run(write, options, attempt, route) {
    let { signal } = options, attempts = new Attempts(this, write, signal, this.deadline(options)), counted = route?.policy === "leader-unless-busy" ? 1 : 0;
    this.writes += counted;
    try {
      for (let to = route; ; ) {
        let { endpoint, stub, follower } = attempts.next(to);
        to = follower ? { key: route?.key, policy: "leader" } : void 0;
        let { router } = this, routed = router && { onHeader: router.heard, onTrailer: router.heard }, headers = { ...options.headers, ...router?.headers() }, timeoutMs = Math.ceil(attempts.leftMs() / (follower ? 2 : 1));
        try {
          return await attempt(stub, { ...routed, headers, ...signal && { signal }, timeoutMs });
        } catch (thrown) {
          router?.heard(ConnectError.from(thrown).metadata), await attempts.failed(endpoint, thrown, follower);
        }
      }
    } finally {
      this.writes -= counted;
    }
  }
  /** Returns the endpoint in use. */
  current() {
    let endpoint = this.#current;
    return { endpoint, stub: this.open(this.#endpoints[endpoint]).stub };
  }
  /**
   * Returns the connection to a node, opening it on first use. Never opens one after `close`, because it would leak.
   */
  open(url) {
    let open = this.#channels.get(url);
    if (open === void 0) {
      if (this.#closed)
        throw closed();
      let channel = this.#open(url);
      open = { channel, stub: createClient(KvService, channel.transport) }, this.#channels.set(url, open);
    }
    return open;
  }
  /** Returns the connected nodes that are not endpoints. */
  others() {
    return [...this.#channels.keys()].filter((url) => !this.#endpoints.includes(url));
  }
  /** Closes the connection to a node that is not an endpoint. */
  drop(url) {
    this.#channels.get(url)?.channel.close?.(), this.#channels.delete(url);
  }
  /** Fails over to the next endpoint if that may help, unless another call has already done so. */
  failed(endpoint, error) {
    !retryable(error) && error.code !== "DEADLINE_EXCEEDED" || (this.#current === endpoint && (this.#current = (endpoint + 1) % this.#endpoints.length), this.router?.failed(endpoint, error));
  }
}, Attempts = class {
  constructor(calls, write, signal, deadline) {
    this.calls = calls;
    this.write = write;
    this.signal = signal;
    this.deadline = deadline;
    this.#begun = calls.clock.now();
  }
  calls;
  write;
  signal;
  deadline;
  #retries = 0;
  #begun;
  /** The unreachable endpoints. `undefined` once a request was sent, because its node may only be restarting. */
  #unreachable = /* @__PURE__ */ new Set();
  /** The last error that left the outcome unknown. */
  #unknown;
  /**
   * Returns the time left in whole milliseconds, for the timeout header. Never 0, which Connect treats as "no timeout".
   */
  leftMs() {
    return Math.ceil(Math.min(Math.max(this.deadline - this.calls.clock.now(), 1), TIMEOUT_MAX_MS));
  }
  /**
   * Returns the target of the next attempt: a replica for `route` if one is usable, else an endpoint.
   */
  next(route) {
    try {
      this.calls.check(this.signal);
    } catch (ended) {
      throw this.#end(ended);
    }
    return this.calls.router?.target(route?.key, route?.policy) ?? this.calls.current();
  }
  /**
   * Handles the error of an attempt at an endpoint. Waits until the next attempt, or throws the
   * outcome of the call.
   */
  async failed(endpoint, thrown, follower = !1) {
    let { calls, signal, deadline } = this;
    if (signal?.aborted)
      throw this.#end(cancelled(signal, this.write));
    let now = calls.clock.now(), { error, retryAfterMs, unsent } = failureOf(thrown, this.write, now >= deadline);
    if (error.kind === "outcome-unknown" && (this.#unknown = error), calls.failed(endpoint, error), follower && error.kind === "deadline-exceeded" && now < deadline)
      return;
    let patienceMs = this.#patienceMs(endpoint, unsent, now), waitMs = Math.min(Math.max(backoffMs(this.#retries + 1, calls.clock.random()), retryAfterMs), patienceMs);
    if (!retryable(error) || this.#retries === RETRIES_MAX || patienceMs <= 0 || now + waitMs >= deadline)
      throw this.#end(error);
    this.#retries++, await calls.sleep(waitMs, signal);
  }
  /**
   * Returns the time left before the call gives up because no endpoint is reachable, or infinity if one may be. The
   * last attempt is made when this time runs out.
   */
  #patienceMs(endpoint, unsent, now) {
    return unsent ? typeof endpoint == "number" && this.#unreachable?.add(endpoint) : this.#unreachable = void 0, this.#unreachable?.size === this.calls.endpoints ? this.#begun + UNREACHABLE_MS - now : 1 / 0;
  }
  /**
   * Returns the final error of a call whose last attempt has failed. Once an attempt may have applied a write, only a
   * response about the request itself resolves the outcome. Any other error concerns only its own attempt.
   */
  #end(last) {
    let unknown = this.#unknown;
    return unknown === void 0 || unknown === last || settles(last) ? last : new KvError(unknown.kind, unknown.code, unknown.reason, unknown.message, unknown.metadata, { cause: last });
  }
};
function closed() {
  return new KvError("other", "CANCELLED", "", "the client is closed");
}
function retryable({ kind }) {
  return kind === "unavailable" || kind === "overloaded" || kind === "outcome-unknown";
}
function checkedTimeoutMs(timeoutMs) {
  if (!(timeoutMs > 0 && timeoutMs < 1 / 0))
    throw invalid("INVALID_OPTION", `timeoutMs is ${timeoutMs}; it must be above 0 and finite`);
  return timeoutMs;
}

// ../clients/typescript/src/stream.ts
var deadlineExceeded = () => new ConnectError("timed out waiting for the server", Code.DeadlineExceeded), Stream = class {
  #stop = new AbortController();
  #signal;
  #items;
  /** `open` receives the signal that cancels the stream. `signal` is the caller's own signal. */
  constructor(signal, open) {
    this.#signal = signal, this.#items = open(this.#stop.signal)[Symbol.asyncIterator](), signal?.addEventListener("abort", this.#abort), signal?.aborted && this.#abort();
  }
  /** Returns the next item, or throws the result of `timedOut` if none arrives within `waitMs`. */
  async next(waitMs, timedOut = deadlineExceeded) {
    let timer = setTimeout(() => this.#stop.abort(timedOut()), waitMs);
    try {
      return await this.#items.next();
    } finally {
      clearTimeout(timer);
    }
  }
  /** Cancels the stream, in any state. */
  async close() {
    this.#signal?.removeEventListener("abort", this.#abort), this.#stop.abort(), await this.#items.next().catch(() => {
    });
  }
  #abort = () => this.#stop.abort(this.#signal?.reason);
};

// ../clients/typescript/src/watch.ts
var SILENCE_MS = 1e4, SILENCE_MAX_MS = 9e4, BEGIN_MS = 1e6;
function applyChange(mirror, change) {
  switch (change.kind) {
    case "put":
      mirror.set(change.key, change.entry);
      break;
    case "deleted":
    case "expired":
    case "unmatched":
      mirror.delete(change.key);
      break;
    case "reset":
      mirror.clear();
  }
}
var Watch = class {
  #calls;
  #signal;
  #progress;
  /** Holds the last token, and requests the state until the state is complete. */
  #request;
  /** True if part of the state has been delivered. */
  #partial = !1;
  /** The newest change of each key since the last token. */
  #told = /* @__PURE__ */ new Map();
  /** The initial attempts. `undefined` once the watch is established. */
  #begin;
  #retries = 0;
  #stream;
  /** True until the stream has sent something. */
  #fresh = !0;
  /** True if the stream has sent a heartbeat. */
  #heartbeats = !1;
  /**
   * The current silence limit. It doubles after each timeout until a token arrives, so that a large message can still
   * pass a slow link.
   */
  #silenceMs = SILENCE_MS;
  /** The source of the stream. */
  #endpoint = 0;
  /** Unregisters the callback that ends the stream when the client is closed. */
  #forget = () => {
  };
  constructor(calls, options) {
    let { keys = [], prefix, prefixes = [], start = "", end = "", token = "", state, keysOnly, progress, signal } = options, key = (value) => text(value, "a watched key", "INVALID_KEY");
    this.#calls = calls, this.#signal = signal, this.#progress = progress === !0, this.#request = create(WatchRequestSchema, {
      keys: Array.from(keys, key),
      prefixes: [...prefix === void 0 ? [] : [prefix], ...prefixes].map(key),
      startKey: key(start),
      endKey: key(end),
      token: text(token, "the token", "INVALID_TOKEN"),
      state: state === !0,
      keysOnly: keysOnly === !0,
      heartbeats: !0,
      ...queryOf(options)
    }), this.#begin = new Attempts(calls, !1, signal, calls.clock.now() + BEGIN_MS);
  }
  /** True if the watch may start only after the cluster version check. */
  get needsV3() {
    return queryNeedsV3(this.#request);
  }
  /** Waits for the next message and returns the changes that have not been delivered yet. */
  async next() {
    for (; ; ) {
      this.check();
      let stream = this.#stream ??= this.#open(this.#begin?.next() ?? this.#calls.current());
      try {
        let { done, value } = await stream.next(this.#silenceMs, () => this.#timedOut());
        if (!done)
          return this.#received(value);
        throw new ConnectError("the node has ended the watch", Code.Unavailable);
      } catch (thrown) {
        await this.close(), await this.#failed(thrown);
      }
    }
  }
  /** Throws when the caller has cancelled or the client is closed. */
  check() {
    this.#calls.check(this.#signal);
  }
  /** Records that the stream was silent for too long, and returns a retryable error. */
  #timedOut() {
    let error = new ConnectError(`the node has sent nothing for ${this.#silenceMs} ms`, Code.Unavailable);
    return this.#silenceMs = Math.min(2 * this.#silenceMs, SILENCE_MAX_MS), error;
  }
  #open({ endpoint, stub }) {
    this.#endpoint = endpoint, this.#fresh = !0, this.#heartbeats = !1;
    let stream = new Stream(this.#signal, (signal) => stub.watch({ ...this.#request }, { signal }));
    return this.#forget = this.#calls.onClose(() => {
      stream.close();
    }), stream;
  }
  #received({ reset, events, token }) {
    if (token === "" && events.length === 0 && !reset)
      return this.#heartbeats = !0, [];
    this.#heartbeats ? token !== "" && (this.#silenceMs = SILENCE_MS) : this.#silenceMs = SILENCE_MAX_MS;
    let request = this.#request, changes2 = [];
    return this.#fresh || (this.#retries = 0), (reset || this.#fresh && this.#partial) && (request.token = "", request.state = !0, this.#told.clear(), changes2.push({ kind: "reset", token: "" })), this.#begin = void 0, this.#fresh = !1, this.#partial = request.state, events.forEach(({ kind, item }, index) => {
      if (item === void 0 || !this.#isNew(item.key, item.version, kind === 3 /* EXPIRED */))
        return;
      let { key, version: version2 } = item, told = { key, version: version2, token: index === events.length - 1 && token || request.token };
      kind === 1 /* PUT */ ? changes2.push({ kind: "put", ...told, entry: new Entry(item) }) : kind === 4 /* UNMATCHED */ ? changes2.push({ kind: "unmatched", ...told }) : changes2.push({ kind: kind === 3 /* EXPIRED */ ? "expired" : "deleted", ...told });
    }), token !== "" && (request.token = token, request.state = this.#partial = !1, this.#told.clear(), this.#progress && changes2.push({ kind: "progress", token })), changes2;
  }
  /** Records a change. Returns false if it, or a later change to the key, was already delivered. */
  #isNew(key, version2, expired) {
    let last = this.#told.get(key);
    return last !== void 0 && (version2 < last.version || version2 === last.version && (last.expired || !expired)) ? !1 : (this.#told.set(key, { version: version2, expired }), !0);
  }
  /**
   * Handles a stream error: waits until the next attempt is due, or throws the final error.
   *
   * A watch starts with the limited retries of a normal call, so that a wrong endpoint is noticed. Once established, it
   * retries indefinitely.
   */
  async #failed(thrown) {
    let calls = this.#calls;
    if (this.#begin !== void 0)
      return this.#begin.failed(this.#endpoint, thrown);
    if (this.#signal?.aborted)
      throw cancelled(this.#signal, !1);
    let { error, retryAfterMs } = failureOf(thrown, !1);
    if (calls.failed(this.#endpoint, error), !retryable(error) && error.kind !== "deadline-exceeded")
      throw error;
    this.#retries++, await calls.sleep(Math.max(backoffMs(this.#retries, calls.clock.random()), retryAfterMs), this.#signal);
  }
  /** Cancels the stream, in any state. */
  async close() {
    this.#forget(), await this.#stream?.close(), this.#stream = void 0;
  }
};

// ../clients/typescript/src/cache.ts
var UTF8 = new TextEncoder(), Cache = class _Cache {
  #calls;
  #prefix;
  #bounds;
  /** Ends the watch. Its reason is the error that reads throw. */
  #end = new AbortController();
  #visible = /* @__PURE__ */ new Map();
  /** Receives the changes. It is the same map as `#visible`, except while a state is loading. */
  #latest = /* @__PURE__ */ new Map();
  #latestBytes = 0;
  #progressTime = 0;
  constructor(calls, prefix, { maxKeys = 1e5, maxBytes = 64 << 20 }) {
    this.#calls = calls, this.#prefix = text(prefix, "the prefix", "INVALID_KEY"), this.#bounds = { maxKeys, maxBytes };
    for (let [name, bound] of Object.entries(this.#bounds))
      if (!Number.isInteger(bound) || bound < 1)
        throw invalid("INVALID_OPTION", `cache: ${name} is ${bound}; it must be a whole number of at least 1`);
  }
  /** @internal Starts the watch, and resolves when the initial state is complete. */
  static async load(client, calls, prefix, options) {
    let { filter, signal } = options, cache = new _Cache(calls, prefix, options), timeoutMs = Math.round(calls.deadline(options) - calls.clock.now());
    calls.check(signal);
    let timeOut = () => {
      let message = `the cache of ${JSON.stringify(prefix)} did not load within ${timeoutMs} ms; a large prefix needs a longer timeoutMs`;
      cache.#fail(new KvError("deadline-exceeded", "DEADLINE_EXCEEDED", "", message));
    }, cancel = () => signal && cache.#fail(cancelled(signal, !1));
    signal?.addEventListener("abort", cancel);
    let timer = setTimeout(timeOut, Math.min(timeoutMs, TIMER_MAX_MS)), changes2 = client.watch({ prefix: prefix || void 0, filter, state: !0, progress: !0, signal: cache.#end.signal });
    return await new Promise((resolve) => {
      cache.#end.signal.addEventListener("abort", () => resolve()), cache.#follow(changes2, resolve);
    }), clearTimeout(timer), signal?.removeEventListener("abort", cancel), cache.#read(), cache;
  }
  /**
   * Returns the entry, or `undefined` if the key is missing or fails the filter. `key` includes the prefix. Readers
   * share entries, so do not modify `raw`.
   */
  get(key) {
    if (!keyText(key).startsWith(this.#prefix))
      throw invalid("INVALID_KEY", `key ${JSON.stringify(key)} is outside the cached prefix ${JSON.stringify(this.#prefix)}`);
    return this.#read().get(key);
  }
  /** Returns a new array of all entries, in key order. */
  entries() {
    return [...this.#read().values()].sort((a4, b) => compareKeys(a4.key, b.key));
  }
  /** The number of entries. */
  get size() {
    return this.#read().size;
  }
  /** Milliseconds since the cache was last known to be current. It stays below about 30 s while the watch is healthy. */
  get ageMs() {
    return this.#calls.clock.now() - this.#progressTime;
  }
  /** Ends the watch and drops the entries. */
  close() {
    this.#fail(new KvError("other", "CANCELLED", "", "the cache is closed"));
  }
  /** For `using`. */
  [Symbol.dispose]() {
    this.close();
  }
  #read() {
    return this.#calls.check(void 0), this.#end.signal.throwIfAborted(), this.#visible;
  }
  #fail(error) {
    this.#end.abort(error), this.#visible.clear(), this.#latest.clear();
  }
  async #follow(changes2, ready) {
    try {
      for await (let change of changes2)
        this.#apply(change), change.kind === "progress" && ready();
    } catch (error) {
      this.#fail(error);
    }
  }
  #apply(change) {
    if ("key" in change) {
      let previous = this.#latest.get(change.key), entry = change.kind === "put" ? change.entry : void 0;
      this.#latestBytes += sizeOf(entry) - sizeOf(previous), this.#checkBound("maxBytes", this.#latestBytes), previous === void 0 && entry !== void 0 && this.#checkBound("maxKeys", this.#latest.size + 1), applyChange(this.#latest, change);
    } else change.kind === "reset" ? (this.#latest = /* @__PURE__ */ new Map(), this.#latestBytes = 0) : (this.#visible = this.#latest, this.#progressTime = this.#calls.clock.now());
  }
  #checkBound(name, size) {
    if (size > this.#bounds[name]) {
      let message = `the cache of ${JSON.stringify(this.#prefix)} needs a ${name} of at least ${size}, but it is ${this.#bounds[name]}; raise it, or use a longer prefix or a filter`;
      throw new KvError("other", "OUT_OF_RANGE", "CACHE_TOO_LARGE", message);
    }
  }
};
function sizeOf(entry) {
  return entry === void 0 ? 0 : UTF8.encode(entry.key).length + (entry.raw ?? UTF8.encode(entry.text)).length;
}

// ../clients/typescript/src/lock.ts
var TTL_SECONDS = 10, CLEANUP_MS = 1e3, Lock = class {
  /** @internal */
  constructor(client, name, token, lease) {
    this.name = name;
    this.token = token;
    this.lease = lease;
    this.#client = client, this.guard = { key: name, version: token };
  }
  name;
  token;
  lease;
  #client;
  /** A transaction condition that holds only while this lock is held. */
  guard;
  /** Releases the lock if it is still held. After an error, the lock expires with its lease. */
  async release(options = {}) {
    if (checkOptions("Lock.release", options, SCHEMAS.call), !!this.lease.open) {
      this.lease.stop("was closed, because its lock was released");
      try {
        await this.#client.delete(this.name, { ...options, ifVersion: this.token }).catch(undefinedOn("version-mismatch"));
      } finally {
        await discard(this.lease);
      }
    }
  }
  /** For `await using`. It ignores errors, because the lock expires anyway. */
  async [Symbol.asyncDispose]() {
    await this.release().catch(() => {
    });
  }
}, Leadership = class extends Lock {
  /** Releases the lock, so that another candidate becomes the leader. */
  resign(options = {}) {
    return this.release(options);
  }
}, Election = class {
  #client;
  /** The election's key. */
  name;
  /** @internal */
  constructor(client, name) {
    this.#client = client, this.name = keyText(name);
  }
  /** Waits to become the leader, like `lock`, and publishes `value`, such as an address. */
  async campaign(value, options = {}) {
    checkOptions("Election.campaign", options, SCHEMAS.campaign);
    let { name, token, lease } = await this.#client.lock(this.name, { ...options, value });
    return new Leadership(this.#client, name, token, lease);
  }
  /** Returns the leader's entry, whose version is its fencing token, or `undefined` if there is no leader. */
  async leader(options = {}) {
    return checkOptions("Election.leader", options, SCHEMAS.call), this.#client.get(this.name, options);
  }
  /** Yields the current result of `leader`, and then each change. */
  async *observe(options = {}) {
    checkOptions("Election.observe", options, SCHEMAS.observe), yield* holders(this.#client, this.name, options.signal);
  }
}, Acquisition = class {
  constructor(client, calls, name, options) {
    this.client = client;
    this.calls = calls;
    this.options = options;
    this.#name = keyText(name), this.#text = jsonText(options.value ?? null);
  }
  client;
  calls;
  options;
  #name;
  #text;
  /** Aborts when the caller cancels or the timeout of a waiting acquisition expires. */
  #stop = new AbortController();
  /** True once a lease was granted. Earlier errors are final, so that a wrong endpoint is noticed. */
  #established = !1;
  /** Acquires the lock if it is free. */
  async once() {
    let deadline = this.calls.deadline(this.options), rest = () => ({ signal: this.options.signal, timeoutMs: Math.max(deadline - this.calls.clock.now(), 1) });
    return this.#withLease(rest(), (lease) => this.#put(lease, rest())).catch(undefinedOn("version-mismatch"));
  }
  /** Waits for the lock, and restarts with a new lease after transient errors. */
  async wait() {
    let { calls, options } = this, { signal } = this.#stop;
    calls.check(options.signal), options.timeoutMs !== void 0 && this.#stopAt(calls.deadline(options));
    let stop = () => this.#stop.abort();
    options.signal?.addEventListener("abort", stop);
    try {
      for (; ; await calls.sleep(RETRY_MS, signal))
        try {
          return await this.#withLease({ signal }, (lease) => this.#compete(lease));
        } catch (error) {
          if (calls.check(options.signal), signal.aborted)
            throw new KvError("deadline-exceeded", "DEADLINE_EXCEEDED", "", `timed out waiting for lock ${JSON.stringify(this.#name)}`);
          if (!this.#established || !isTransient(error))
            throw error;
        }
    } finally {
      options.signal?.removeEventListener("abort", stop), stop();
    }
  }
  async #stopAt(deadline) {
    let { calls } = this, { signal } = this.#stop;
    for (let leftMs; !signal.aborted && !calls.closed && (leftMs = deadline - calls.clock.now()) > 0; )
      await calls.sleep(Math.min(leftMs, TIMER_MAX_MS), signal);
    this.#stop.abort();
  }
  /** Grants a lease, and closes it again unless `acquire` returns a fencing token while the lease is alive. */
  async #withLease(options, acquire) {
    let lease = await this.client.lease(this.options.ttl ?? TTL_SECONDS, options);
    this.#established = !0;
    try {
      let token = await acquire(lease);
      return lease.signal.throwIfAborted(), new Lock(this.client, this.#name, token, lease);
    } catch (error) {
      throw await discard(lease), error;
    }
  }
  /** Tries to create the key whenever it is absent. Returns the fencing token. */
  async #compete(lease) {
    let { signal } = this.#stop;
    for (; ; ) {
      let token = await this.#put(lease, { signal }).catch(undefinedOn("version-mismatch"));
      if (token !== void 0)
        return token;
      for await (let holder of holders(this.client, this.#name, signal)) {
        if (holder === void 0)
          break;
        if (holder.lease === lease.id)
          return holder.version;
      }
    }
  }
  async #put(lease, options) {
    return lease.signal.throwIfAborted(), this.client.putText(this.#name, this.#text, { ...options, ifVersion: 0n, lease: lease.id });
  }
};
async function* holders(client, name, signal) {
  let holder, reported, complete = !1;
  for await (let change of client.watch({ keys: [name], state: !0, progress: !0, signal })) {
    change.kind === "progress" ? complete = !0 : (holder = change.kind === "put" ? change.entry : void 0, complete &&= change.kind !== "reset");
    let version2 = holder?.version ?? 0n;
    complete && version2 !== reported && (reported = version2, yield holder);
  }
}
function isTransient(error) {
  return error instanceof KvError && (retryable(error) || error.kind === "deadline-exceeded" || error.kind === "lease-not-found");
}
async function discard(lease) {
  await lease.close({ timeoutMs: CLEANUP_MS }).catch(() => {
  });
}

// ../clients/typescript/src/login.ts
function isPrivate(url) {
  let { protocol, hostname } = new URL(url);
  return protocol === "https:" || hostname === "localhost" || hostname === "[::1]" || /^127(\.\d+){3}$/.test(hostname);
}
function mayGo(token, url) {
  return isPrivate(url) || token?.() === void 0;
}
function checkPrivate(token, urls) {
  let open = urls.find((url) => !mayGo(token, url));
  if (open !== void 0) {
    let why = "because the connection is not encrypted", instead = open.replace("http:", "https:");
    throw invalid("INVALID_ENDPOINT", `the token is not sent to ${open}, ${why}; use ${instead}`);
  }
}
function login(url, token) {
  return token === void 0 || !isPrivate(url) ? [] : [
    (next) => (request) => {
      let current = token();
      return current !== void 0 && request.header.set("authorization", `Bearer ${current}`), next(request);
    }
  ];
}
function tokenOf(given) {
  if (given !== void 0) {
    if (typeof given != "string" || !/^[!-~]+$/.test(given))
      throw invalid("INVALID_OPTION", "token must be one word of printable ASCII");
    return () => given;
  }
}

// ../clients/typescript/src/scan.ts
var Scan = class {
  #calls;
  #signal;
  #headers;
  /**
   * The deadline of the whole scan. `undefined`: the client's timeout bounds the wait for each
   * item.
   */
  #deadline;
  /** The request for the remaining items. */
  #rest;
  /** The last key received. */
  #last;
  #stream;
  /** Unregisters the callback that ends the stream when the client is closed. */
  #forget = () => {
  };
  /** The source of the stream. */
  #endpoint = 0;
  constructor(calls, request, options) {
    this.#calls = calls, this.#rest = create(ScanRequestSchema, request), this.#signal = options.signal, this.#headers = options.headers ?? {}, this.#deadline = options.timeoutMs === void 0 ? void 0 : calls.deadline(options);
  }
  /** Returns the next item. `undefined`: the range is finished. */
  async next() {
    if (this.#last !== void 0 && this.#rest.limit === 0n)
      return;
    this.#calls.check(this.#signal);
    let attempts = new Attempts(this.#calls, !1, this.#signal, this.#deadline ?? this.#calls.deadline({}));
    for (; ; ) {
      let stream = this.#stream ??= this.#open(attempts);
      try {
        if (this.#deadline !== void 0 && this.#calls.clock.now() >= this.#deadline)
          throw new ConnectError("the scan timed out", Code.DeadlineExceeded);
        let { done, value } = await stream.next(attempts.leftMs());
        if (done)
          return;
        if (value.key !== this.#last)
          return this.#advance(value.key), value;
      } catch (thrown) {
        await this.close(), await attempts.failed(this.#endpoint, thrown);
      }
    }
  }
  #open(attempts) {
    let { endpoint, stub } = attempts.next();
    this.#endpoint = endpoint;
    let request = this.#request(), whole = this.#deadline === void 0 ? {} : { timeoutMs: attempts.leftMs() }, stream = new Stream(this.#signal, (signal) => stub.scan(request, { signal, headers: this.#headers, ...whole }));
    return this.#forget = this.#calls.onClose(() => {
      stream.close();
    }), stream;
  }
  /**
   * Returns the request for the remaining keys. An ascending scan restarts at the last key and skips it, because that
   * key's successor may exceed the maximum key length.
   */
  #request() {
    let { limit, reverse } = this.#rest;
    return this.#last !== void 0 && limit !== void 0 && !reverse ? { ...this.#rest, limit: limit + 1n } : this.#rest;
  }
  #advance(key) {
    let rest = this.#rest;
    this.#last = key, rest[rest.reverse ? "endKey" : "startKey"] = key, rest.limit !== void 0 && (rest.limit -= 1n);
  }
  /** Cancels the stream, in any state. */
  async close() {
    this.#forget(), await this.#stream?.close(), this.#stream = void 0;
  }
};

// ../clients/typescript/src/txn.ts
var I64_MAX = 0x7fffffffffffffffn;
function txnRequest({ when = [], do: operations = [], otherwise = [], requestId }) {
  return create(TxnRequestSchema, {
    conditions: Array.from(when, (condition, index) => conditionOf(condition, `txn when[${index}]`)),
    operations: Array.from(operations, (operation, index) => operationMessage(operation, `txn do[${index}]`)),
    otherwise: Array.from(otherwise, (operation, index) => operationMessage(operation, `txn otherwise[${index}]`)),
    requestId: idOf(requestId)
  });
}
function someKey({ conditions: conditions2, operations, otherwise }) {
  return conditions2[0]?.key ?? (operations[0] ?? otherwise[0])?.kind.value?.key;
}
function putNeedsV3({ keepTtl, lease }) {
  return keepTtl || lease !== void 0;
}
function txnNeedsV3({ conditions: conditions2, operations, otherwise }) {
  return conditions2.some(({ test }) => test.case === "field" || test.case === "lease") || [...operations, ...otherwise].some(operationNeedsV3);
}
function operationNeedsV3({ kind }) {
  switch (kind.case) {
    case "put":
      return putNeedsV3(kind.value);
    case "add":
      return kind.value.pointer !== void 0 || kind.value.ttl !== void 0;
    default:
      return kind.case === "patch" || kind.case === "touch";
  }
}
function txnResult({ succeeded, failedConditions, results }) {
  return { succeeded, failedConditions, results: results.map(operationResult) };
}
function operationResult({ kind }) {
  switch (kind.case) {
    case "put":
    case "patch":
    case "touch":
      return { version: kind.value.version };
    case "delete":
      return { deleted: kind.value.deleted };
    case "add":
      return { version: kind.value.version, sum: kind.value.sum };
    default:
      return kind.value?.item === void 0 ? {} : { entry: new Entry(kind.value.item) };
  }
}
function conditionOf(condition, where) {
  checkOptions(where, condition, SCHEMAS.condition);
  let key = keyText(condition.key), given = condition;
  switch (only(given, ["exists", "version", "value", "text", "raw", "field", "lease"], "a condition")) {
    case "exists":
      return { key, test: { case: "exists", value: given.exists === !0 } };
    case "version":
      return { key, test: { case: "version", value: version("version", given.version) } };
    case "field":
      return { key, test: { case: "field", value: fieldTestMessage(given.field, `${where}.field`) } };
    case "lease":
      return { key, test: { case: "lease", value: leaseId(given.lease) } };
    default:
      return { key, test: contentOf(given) };
  }
}
function operationMessage(operation, where) {
  let given = operation, kind = only(given, ["put", "get", "delete", "add", "touch", "mergePatch", "jsonPatch"], "an operation");
  checkOptions(where, given, SCHEMAS[`${kind}Operation`]);
  let key = keyText(given[kind]);
  switch (kind) {
    case "put":
      return create(OperationSchema, { kind: { case: kind, value: { key, content: contentOf(given), ...lifetime(given) } } });
    case "add":
      return create(OperationSchema, { kind: { case: kind, value: { key, by: summand(given.by ?? 1), ...pointerOf(given), ...expiry(given) } } });
    case "touch":
      return create(OperationSchema, { kind: { case: kind, value: { key, ...touchTtl(given.ttl) } } });
    case "mergePatch":
    case "jsonPatch": {
      let value = only(given, ["value", "text"], "a patch") === "text" ? valueText(given.text) : jsonText(given.value);
      return create(OperationSchema, { kind: { case: "patch", value: { key, patch: { case: kind === "mergePatch" ? "merge" : kind, value }, create: given.create === !0 } } });
    }
    default:
      return create(OperationSchema, { kind: { case: kind, value: { key } } });
  }
}
function contentOf(given) {
  switch (only(given, ["value", "text", "raw"], "a value")) {
    case "value":
      return { case: "value", value: jsonText(given.value) };
    case "text":
      return { case: "value", value: valueText(given.text) };
    case "raw":
      return { case: "raw", value: rawBytes(given.raw) };
  }
}
function summand(by) {
  let whole = Number.isSafeInteger(by) ? BigInt(by) : by;
  if (typeof whole != "bigint" || whole > I64_MAX || whole < -I64_MAX - 1n)
    throw invalid("INVALID_VALUE", `by is ${String(by)}; it must be a whole number of 64 bits, beyond 2^53 a bigint`);
  return whole;
}

// ../clients/typescript/src/transact.ts
var WAIT_FIRST_MS = 5, WAIT_MAX_MS = 500, Transaction = class {
  #read;
  #found = /* @__PURE__ */ new Map();
  #writes = /* @__PURE__ */ new Map();
  /** The first read that failed. The function may have caught the error and treated the key as missing. */
  #failure;
  /** @internal */
  constructor(read2) {
    this.#read = read2;
  }
  /**
   * Reads one key, or returns `undefined` if it does not exist. A value written by this transaction has version `0n`.
   */
  async get(key) {
    rejectOptions("Transaction.get", arguments[1]);
    let written2 = this.#writes.get(key)?.kind;
    if (written2 !== void 0)
      return written2.case === "put" ? entryOf(written2.value) : void 0;
    if (!this.#found.has(key)) {
      let found2 = await this.#read(key).catch((error) => {
        throw this.#failure ??= { error }, error;
      });
      this.#found.has(key) || this.#found.set(key, found2);
    }
    return this.#found.get(key);
  }
  /** Stores `value` as JSON on commit. */
  put(key, value, options = {}) {
    checkOptions("Transaction.put", options, SCHEMAS.expiry), this.#write(key, { put: key, value, ...this.#lifetime(key, options) });
  }
  /** Stores already encoded JSON text, byte for byte, on commit. */
  putText(key, text2, options = {}) {
    checkOptions("Transaction.putText", options, SCHEMAS.expiry), this.#write(key, { put: key, text: text2, ...this.#lifetime(key, options) });
  }
  /** Stores arbitrary bytes on commit. */
  putRaw(key, raw, options = {}) {
    checkOptions("Transaction.putRaw", options, SCHEMAS.expiry), this.#write(key, { put: key, raw, ...this.#lifetime(key, options) });
  }
  /** Deletes one key on commit. */
  delete(key) {
    rejectOptions("Transaction.delete", arguments[1]), this.#write(key, { delete: key });
  }
  /** Only the last write of a key is sent, so `keepTtl` must carry the lifetime that an earlier write set. */
  #lifetime(key, { ttl, keepTtl, lease }) {
    let earlier = this.#writes.get(key)?.kind;
    return earlier === void 0 || !keepTtl || ttl !== void 0 || lease !== void 0 ? { ttl, keepTtl, lease } : earlier.case === "put" ? lifetime(earlier.value) : {};
  }
  #write(key, operation) {
    this.#writes.set(key, operationMessage(operation, "Transaction"));
  }
  /** @internal Whether a read has failed. */
  get failed() {
    return this.#failure !== void 0;
  }
  /**
   * Returns the Txn request that validates the run's reads and, if the function succeeded (`well`), commits its writes.
   * Returns `undefined` if there is nothing to validate or write.
   *
   * @internal
   */
  ended(well) {
    if (this.#failure !== void 0)
      throw this.#failure.error;
    let when = Array.from(this.#found, ([key, found2]) => ({ key, version: found2?.version ?? 0n })), request = txnRequest({ when });
    return request.operations = well ? [...this.#writes.values()] : [], request.operations.length > 0 || when.length > 1 ? request : void 0;
  }
};
function entryOf({ key, content, ttl, lease }) {
  return new Entry(create(ItemSchema, { key, content, ...ttl !== void 0 && { ttl }, ...lease !== void 0 && { lease } }));
}
var Runs = class {
  #calls;
  #signal;
  #headers;
  #deadline;
  #windowMs = WAIT_FIRST_MS;
  constructor(calls, options) {
    this.#calls = calls, this.#signal = options.signal, this.#headers = options.headers, this.#deadline = calls.deadline(options);
  }
  /** Returns the options for the next call, with the remaining time as its timeout. */
  left() {
    let timeoutMs = this.#deadline - this.#calls.clock.now();
    if (timeoutMs <= 0)
      throw new KvError("deadline-exceeded", "DEADLINE_EXCEEDED", "", "the transaction timed out; nothing was written");
    return { timeoutMs, signal: this.#signal, headers: this.#headers };
  }
  /** Waits before the next run, or throws if the deadline comes first. */
  async wait() {
    let { clock: clock2 } = this.#calls, waitMs = clock2.random() * this.#windowMs;
    if (this.#windowMs = Math.min(2 * this.#windowMs, WAIT_MAX_MS), clock2.now() + waitMs >= this.#deadline) {
      let message = "the transaction kept conflicting with other writers until its deadline; nothing was written";
      throw new KvError("version-mismatch", "ABORTED", "VERSION_MISMATCH", message);
    }
    await this.#calls.sleep(waitMs, this.#signal);
  }
};

// ../clients/typescript/src/version.ts
var REQUIRED_VERSION = 3, STARTUP_MS = 3e3, RETRY_MS2 = 100, VersionCheck = class {
  #calls;
  /** Only success is cached, because the cluster may be upgraded at any time. */
  #passed = !1;
  constructor(calls) {
    this.#calls = calls;
  }
  /** Throws `unsupported` if the cluster version is too low. Returns the call's options with the rest of its timeout. */
  async require(options) {
    let { signal, headers, timeoutMs } = options;
    if (this.#passed)
      return { signal, headers, timeoutMs };
    let { clock: clock2 } = this.#calls, deadline = this.#calls.deadline(options), retryUntil = clock2.now() + Math.min(STARTUP_MS, (deadline - clock2.now()) / 2), rest = () => ({ signal, headers, timeoutMs: Math.max(deadline - clock2.now(), 1) });
    for (; ; ) {
      let version2 = await this.#clusterVersion(rest());
      if (version2 >= REQUIRED_VERSION)
        return this.#passed = !0, rest();
      if (clock2.now() + RETRY_MS2 >= retryUntil) {
        let message = `this request needs cluster version ${REQUIRED_VERSION}, but the node reports ${version2}; upgrade all nodes and run \`kvstore cluster upgrade\``;
        throw new KvError("unsupported", "FAILED_PRECONDITION", "FAILED_PRECONDITION", message);
      }
      await this.#calls.sleep(RETRY_MS2, signal);
    }
  }
  async #clusterVersion(options) {
    try {
      return (await this.#calls.run(!1, options, (stub, call) => stub.getRing({}, call))).clusterVersion;
    } catch (error) {
      if (error instanceof KvError && error.code === "UNIMPLEMENTED")
        return 0;
      throw error;
    }
  }
};

// ../clients/typescript/src/client.ts
var TIMEOUT_MS = 5e3, PAGE_SIZE = 1e3, CONSISTENCY = {
  linearizable: 1 /* LINEARIZABLE */,
  snapshot: 4 /* SNAPSHOT */,
  stale: 2 /* STALE */,
  lease: 3 /* LEASE */
}, BaseClient = class {
  #calls;
  #version;
  /** @internal */
  constructor(options, endpoints, connect, route, clock2 = SYSTEM_CLOCK, token) {
    let given = options.endpoints ?? endpoints, list2 = (typeof given == "string" ? given.split(",") : given).map(endpointUrl);
    if (list2.length === 0)
      throw invalid("INVALID_ENDPOINT", "endpoints is empty; at least one is needed");
    token !== void 0 && checkPrivate(token, list2), this.#calls = new Calls(list2, options.connect ?? connect, options.timeoutMs ?? TIMEOUT_MS, clock2), this.#version = new VersionCheck(this.#calls), options.routing !== !1 && options.connect === void 0 && list2.every((url) => url.startsWith(this.#calls.scheme)) && (this.#calls.router = route?.(this.#calls));
  }
  /** Stores `value` as JSON, replacing any existing value and its TTL. Returns the key's new version. */
  async put(key, value, options = {}) {
    return checkOptions("put", options, SCHEMAS.put), this.#put(key, { case: "value", value: jsonText(value) }, options);
  }
  /** Stores already encoded JSON text byte for byte. */
  async putText(key, value, options = {}) {
    return checkOptions("putText", options, SCHEMAS.put), this.#put(key, { case: "value", value: valueText(value) }, options);
  }
  /** Stores arbitrary bytes. The array is copied, so the caller may modify it as soon as this method returns. */
  async putRaw(key, value, options = {}) {
    return checkOptions("putRaw", options, SCHEMAS.put), this.#put(key, { case: "raw", value: rawBytes(value) }, options);
  }
  async #put(key, content, options) {
    let request = create(PutRequestSchema, { key: keyText(key), content, ...conditions(options), ...lifetime(options) }), checked = putNeedsV3(request) ? await this.#version.require(options) : options;
    return (await this.#calls.run(!0, checked, (stub, call) => stub.put(request, call), writeRoute(key))).version;
  }
  /** Reads one key; `undefined` when it is missing or has expired. */
  async get(key, options = {}) {
    checkOptions("get", options, SCHEMAS.get);
    let request = create(GetRequestSchema, { key: keyText(key), ...freshness(options), ...pointerOf(options) }), checked = request.pointer === void 0 ? options : await this.#version.require(options);
    return this.#calls.run(!1, checked, (stub, call) => stub.get(request, call), readRoute(key, options)).then((response) => new Entry(response), undefinedOn("key-not-found"));
  }
  /**
   * Sets a key's TTL in seconds, or removes it with `null`, and detaches the key from its lease. Returns the unchanged
   * version. Watchers receive no event. A missing key throws `key-not-found`.
   */
  async touch(key, ttl, options = {}) {
    checkOptions("touch", options, SCHEMAS.delete);
    let request = { key: keyText(key), ...touchTtl(ttl), ...conditions(options) };
    return (await this.#runV3(!0, options, (stub, call) => stub.touch(request, call), writeRoute(key))).version;
  }
  /** Atomically applies a JSON Merge Patch (RFC 7396), in which `null` removes a member. Returns the new version. */
  async mergePatch(key, patch, options = {}) {
    return checkOptions("mergePatch", options, SCHEMAS.patch), this.#patch(key, "merge", jsonText(patch, "patch"), options);
  }
  /** Like `mergePatch`, but takes already encoded JSON text. */
  async mergePatchText(key, patch, options = {}) {
    return checkOptions("mergePatchText", options, SCHEMAS.patch), this.#patch(key, "merge", valueText(patch), options);
  }
  /** Atomically applies a JSON Patch (RFC 6902), or throws `patch-failed`. Returns the new version. */
  async jsonPatch(key, patch, options = {}) {
    return checkOptions("jsonPatch", options, SCHEMAS.patch), this.#patch(key, "jsonPatch", jsonText(patch, "patch"), options);
  }
  /** Like `jsonPatch`, but takes already encoded JSON text. */
  async jsonPatchText(key, patch, options = {}) {
    return checkOptions("jsonPatchText", options, SCHEMAS.patch), this.#patch(key, "jsonPatch", valueText(patch), options);
  }
  async #patch(key, kind, value, options) {
    let request = { key: keyText(key), patch: { case: kind, value }, create: options.create === !0, ...conditions(options) };
    return (await this.#runV3(!0, options, (stub, call) => stub.patch(request, call), writeRoute(key))).version;
  }
  /** Deletes one key. Returns whether it existed. */
  async delete(key, options = {}) {
    checkOptions("delete", options, SCHEMAS.delete);
    let request = create(DeleteRequestSchema, { key: keyText(key), ...conditions(options) });
    return (await this.#calls.run(!0, options, (stub, call) => stub.delete(request, call), writeRoute(key))).deleted;
  }
  /**
   * Deletes the keys in a range that exist when the call starts, and returns how many it deleted. A key written at
   * the start of the call may be deleted too.
   *
   * It is not atomic: readers may see a partly deleted range. If the deadline expires partway, it throws
   * `outcome-unknown`, and a retry deletes the rest. Keys deleted by a failed attempt are not counted.
   */
  async deleteRange(options) {
    checkOptions("deleteRange", options, SCHEMAS.deleteRange);
    let { startKey, endKey, prefix } = bounds(options), request = create(DeleteRangeRequestSchema, { startKey, endKey, ...prefix !== void 0 && { prefix }, all: options.all === !0 }), route = { key: lowerBound(options), policy: "leader" }, answer = await this.#calls.run(!0, options, (stub, call) => stub.deleteRange(request, call), route);
    return Number(answer.deleted);
  }
  /** Stores multiple values as JSON, atomically. Returns the number stored. */
  async batchPut(entries, options = {}) {
    return checkOptions("batchPut", options, SCHEMAS.batchPut), this.#batchPut(entries, jsonText, options);
  }
  /** Like `batchPut`, but stores already encoded JSON texts. */
  async batchPutText(entries, options = {}) {
    return checkOptions("batchPutText", options, SCHEMAS.batchPut), this.#batchPut(entries, valueText, options);
  }
  async #batchPut(entries, encode, options) {
    if (!(entries instanceof Map) && !isPlainObject(entries))
      throw invalid("INVALID_REQUEST", "entries must be an object or a Map; convert a list of pairs with new Map(pairs)");
    let pairs = entries instanceof Map ? [...entries] : Object.entries(entries), perShard = options.perShard ?? !1, request = create(BatchPutRequestSchema, { ...conditions(options), ...expiry(options), perShard });
    return request.entries = Object.fromEntries(pairs.map(([key, value]) => [keyText(key), encode(value, `entries[${JSON.stringify(key)}]`)])), (await this.#calls.run(!0, options, (stub, call) => stub.batchPut(request, call), writeRoute(pairs[0]?.[0]))).count;
  }
  /** Reads multiple keys. Entries are in the order of `keys`, and missing keys are omitted. */
  async batchGet(keys, options = {}) {
    if (checkOptions("batchGet", options, SCHEMAS.read), !isList(keys))
      throw invalid("INVALID_REQUEST", "keys must be a list of strings; use get for a single key");
    let request = create(BatchGetRequestSchema, { keys: Array.from(keys, keyText), ...freshness(options) });
    return (await this.#calls.run(!1, options, (stub, call) => stub.batchGet(request, call), readRoute(request.keys[0], options))).items.map((item) => new Entry(item));
  }
  /** Atomically runs `do` if all conditions in `when` hold, and `otherwise` if not. */
  async txn(options) {
    return checkOptions("txn", options, SCHEMAS.txn), this.#txn(txnRequest(options), options);
  }
  async #txn(request, options) {
    let checked = txnNeedsV3(request) ? await this.#version.require(options) : options;
    return txnResult(await this.#calls.run(!0, checked, (stub, call) => stub.txn(request, call), writeRoute(someKey(request))));
  }
  /**
   * Calls `run` in an optimistic transaction and returns its result. Its reads and writes are atomic.
   *
   * **The function may run several times**: it is rerun whenever another client has changed a key that it read, so it
   * must have no other side effects. It sees its own writes. They are committed when it returns, and discarded if it
   * throws.
   *
   * `timeoutMs` covers all runs. If conflicts persist until then, the call throws `version-mismatch`.
   */
  async transact(run, options = {}) {
    checkOptions("transact", options, SCHEMAS.call);
    let runs = new Runs(this.#calls, options), counts = async (request) => request === void 0 || (await this.#txn(request, runs.left())).succeeded;
    for (; ; await runs.wait()) {
      let transaction = new Transaction((key) => this.get(key, runs.left())), result;
      try {
        result = await run(transaction);
      } catch (error) {
        if (transaction.failed || await counts(transaction.ended(!1)))
          throw error;
        continue;
      }
      if (await counts(transaction.ended(!0)))
        return result;
    }
  }
  /**
   * Iterates over a key range in order, fetching pages on demand. Each page is a call with its own deadline and
   * retries.
   */
  async *range(options = {}) {
    checkOptions("range", options, SCHEMAS.range), yield* this.#range(options, queryOf(options), pageEntries);
  }
  /**
   * Like `range`, but lists one folder level. Keys that contain the delimiter after `prefix` are replaced by their
   * common prefix, a string that ends with the delimiter. Prefixes count towards `limit`, and `filter` applies only to
   * entries.
   */
  async *listFolder(options = {}) {
    checkOptions("listFolder", options, SCHEMAS.listFolder);
    let delimiter = text(options.delimiter ?? "/", "delimiter", "INVALID_REQUEST");
    if (delimiter === "")
      throw invalid("INVALID_REQUEST", "delimiter is empty; use range to list all keys");
    yield* this.#range(options, { ...queryOf(options), delimiter }, (page) => folderItems(page, options.reverse === !0));
  }
  async *#range(options, query, itemsOf) {
    let request = create(RangeRequestSchema, { ...bounds(options), ...freshness(options), ...query }), needsV3 = queryNeedsV3(request) || request.delimiter !== "", route = readRoute(lowerBound(options), options), { pageSize } = options, pageMax = pageSize === void 0 ? PAGE_SIZE : uint("pageSize", pageSize, "INVALID_LIMIT"), left = limitOf(options) ?? 1 / 0;
    do {
      (pageSize !== void 0 || left < PAGE_SIZE) && (request.limit = Math.min(left, pageMax));
      let checked = needsV3 ? await this.#version.require(options) : options, page = await this.#calls.run(!1, checked, (stub, call) => stub.range(request, call), route), items = itemsOf(page).slice(0, left);
      for (let item of items)
        this.#calls.check(options.signal), yield item;
      left -= items.length, request.pageToken = page.nextPageToken;
    } while (left > 0 && request.pageToken !== "");
  }
  /** Counts the keys that `range` would return. The server counts in pages, and `timeoutMs` applies to each page. */
  async count(options = {}) {
    checkOptions("count", options, SCHEMAS.count);
    let request = create(CountRequestSchema, { ...bounds(options), ...freshness(options), filter: queryOf(options).filter }), route = readRoute(lowerBound(options), options), total = 0;
    do {
      let page = await this.#runV3(!1, options, (stub, call) => stub.count(request, call), route);
      total += Number(page.count), request.pageToken = page.nextPageToken;
    } while (request.pageToken !== "");
    return total;
  }
  /**
   * Iterates over a key range in order, using one stream, which is closed when the loop exits. A broken stream is
   * resumed after its last key. `timeoutMs` covers the whole scan; without it, the client's timeout applies to each
   * entry. With consistency `snapshot`, it reads pages instead, because a paged snapshot survives a broken connection.
   * It also reads pages with a `filter`, because a filtered stream can be silent for longer than any timeout.
   */
  async *scan(options = {}) {
    checkOptions("scan", options, SCHEMAS.scan);
    let query = queryOf(options);
    if (options.consistency === "snapshot" || query.filter.length > 0)
      return yield* this.#range(options, query, pageEntries);
    let limit = limitOf(options), request = { ...bounds(options), ...freshness(options), ...query, ...limit !== void 0 && { limit: BigInt(limit) } }, scan = new Scan(this.#calls, request, options);
    queryNeedsV3(query) && await this.#version.require(options);
    try {
      for (let item = await scan.next(); item !== void 0; item = await scan.next())
        yield new Entry(item);
    } finally {
      await scan.close();
    }
  }
  async *watch(options = {}) {
    checkOptions("watch", options, SCHEMAS.watch);
    let watch = new Watch(this.#calls, options);
    watch.needsV3 && await this.#version.require(options);
    try {
      for (; ; )
        for (let change of await watch.next())
          watch.check(), yield change;
    } finally {
      await watch.close();
    }
  }
  /**
   * Loads the keys under `prefix` into memory, and keeps them current with a watch until the cache is closed. A cache
   * never evicts: if it would exceed `maxKeys` or `maxBytes`, it fails with the reason CACHE_TOO_LARGE.
   */
  async cache(prefix, options = {}) {
    return checkOptions("cache", options, SCHEMAS.cache), Cache.load(this, this.#calls, prefix, options);
  }
  /** Creates a lease of `ttl` seconds that the caller must renew, and returns its id. See `lease` for automatic renewal. */
  async grantLease(ttl, options = {}) {
    checkOptions("grantLease", options, SCHEMAS.write);
    let request = { ttl: ttlSeconds(ttl), requestId: idOf(options.requestId) };
    return (await this.#runV3(!0, options, (stub, call) => stub.grantLease(request, call))).id;
  }
  /** Restarts the TTLs of leases. Returns the ids of the leases that have ended. */
  async renewLeases(ids, options = {}) {
    if (checkOptions("renewLeases", options, SCHEMAS.call), !isList(ids))
      throw invalid("INVALID_REQUEST", "ids must be a list of lease ids");
    let request = { ids: Array.from(ids, leaseId) };
    return (await this.#runV3(!0, options, (stub, call) => stub.renewLeases(request, call))).ended;
  }
  /** Ends a lease and deletes its keys. Returns false if the lease had already ended. */
  async revokeLease(id, options = {}) {
    checkOptions("revokeLease", options, SCHEMAS.call);
    let request = { id: leaseId(id) };
    return (await this.#runV3(!0, options, (stub, call) => stub.revokeLease(request, call))).revoked;
  }
  /** Describes a lease. Returns `undefined` if the lease has ended. */
  async getLease(id, options = {}) {
    checkOptions("getLease", options, SCHEMAS.getLease);
    let request = { id: leaseId(id), keys: options.keys === !0 };
    return this.#runV3(!1, options, (stub, call) => stub.getLease(request, call)).then(
      ({ grantedTtl, ttl, owner, keys, moreKeys }) => ({ id, grantedTtl, ttl, owner, keys, moreKeys }),
      undefinedOn("lease-not-found")
    );
  }
  /** Iterates over the user's leases, or all leases for an administrator. `timeoutMs` applies to each page. */
  async *listLeases(options = {}) {
    checkOptions("listLeases", options, SCHEMAS.listLeases);
    let { pageSize } = options, request = { pageToken: "", ...pageSize !== void 0 && { limit: uint("pageSize", pageSize, "INVALID_LIMIT") } };
    do {
      let page = await this.#runV3(!1, options, (stub, call) => stub.listLeases(request, call));
      for (let { id, grantedTtl, ttl, owner } of page.leases)
        this.#calls.check(options.signal), yield { id, grantedTtl, ttl, owner };
      request.pageToken = page.nextPageToken;
    } while (request.pageToken !== "");
  }
  /**
   * Grants a lease of `ttl` seconds, and renews it in the background until it is closed or lost. `timeoutMs` and
   * `signal` apply only to the grant.
   */
  async lease(ttl, options = {}) {
    checkOptions("lease", options, SCHEMAS.call);
    let seconds2 = ttlSeconds(ttl), checked = await this.#version.require(options), sent = this.#calls.clock.now();
    return new Lease(this, this.#calls, await this.grantLease(seconds2, checked), seconds2, sent, options.headers);
  }
  /** Waits for the lock whose key is `name`, and acquires it. Locks are neither reentrant nor fair. */
  async lock(name, options = {}) {
    return checkOptions("lock", options, SCHEMAS.lock), new Acquisition(this, this.#calls, name, options).wait();
  }
  /** Like `lock`, but returns `undefined` if the lock is held. */
  async tryLock(name, options = {}) {
    return checkOptions("tryLock", options, SCHEMAS.lock), new Acquisition(this, this.#calls, name, options).once();
  }
  /** Returns the leader election whose key is `name`, without sending a request. */
  election(name) {
    return rejectOptions("election", arguments[1]), new Election(this, name);
  }
  /** Runs a call that needs cluster version 3. */
  #runV3 = async (write, options, attempt, route) => this.#calls.run(write, await this.#version.require(options), attempt, route);
  /** Returns the storage and operation statistics of the responding node. */
  async stats(options = {}) {
    return checkOptions("stats", options, SCHEMAS.call), this.#calls.run(!1, options, (stub, call) => stub.stats({}, call));
  }
  /** Closes all connections. Running calls and loops fail, and so do later calls. Leases are left to expire. */
  close() {
    this.#calls.close();
  }
};
function endpointUrl(endpoint) {
  let text2 = endpoint.trim();
  try {
    let { protocol, host, origin, href } = new URL(text2.includes("://") ? text2 : `http://${text2}`);
    if (/^https?:$/.test(protocol) && href === `${origin}/` && (text2.includes("://") || /:\d+\/?$/.test(text2)))
      return `${protocol}//${host}`;
  } catch {
  }
  throw invalid("INVALID_ENDPOINT", `endpoint ${JSON.stringify(endpoint)} is not http://host:port, https://host:port or host:port`);
}
function pageEntries({ items }) {
  return items.map((item) => new Entry(item));
}
function writeRoute(key) {
  return { key, policy: "leader-unless-busy" };
}
function readRoute(key, { consistency }) {
  return { key: consistency === "stale" ? void 0 : key, policy: consistency === "lease" || consistency === "snapshot" ? "leader" : "any-replica" };
}
function lowerBound({ prefix = "", start = "" }) {
  return start.startsWith(prefix) ? start : prefix;
}
function limitOf({ limit }) {
  return limit === void 0 ? void 0 : uint("limit", limit, "INVALID_LIMIT", Number.MAX_SAFE_INTEGER);
}
function conditions({ ifVersion, requestId }) {
  return { ...ifVersion !== void 0 && { ifVersion: version("ifVersion", ifVersion) }, requestId: idOf(requestId) };
}
function freshness({ consistency }) {
  if (consistency === void 0)
    return {};
  let known = CONSISTENCY[consistency];
  if (known === void 0)
    throw invalid("INVALID_CONSISTENCY", `consistency is ${consistency}; allowed values are ${Object.keys(CONSISTENCY).join(", ")}`);
  return { consistency: known };
}
function bounds({ prefix, start = "", end = "", reverse, keysOnly }) {
  return {
    startKey: text(start, "start", "INVALID_KEY"),
    endKey: text(end, "end", "INVALID_KEY"),
    ...prefix !== void 0 && { prefix: text(prefix, "prefix", "INVALID_KEY") },
    reverse: reverse === !0,
    keysOnly: keysOnly === !0
  };
}

// ../clients/typescript/src/browser.ts
var Client = class extends BaseClient {
  constructor(options = {}) {
    if (checkClientOptions(options), options.transport === "grpc")
      throw invalid("INVALID_OPTION", "browsers do not support grpc; omit transport, or set it to grpc-web");
    if (options.security)
      throw invalid("INVALID_OPTION", "browsers cannot read files; use token instead of security");
    if (options.connect !== void 0 && options.token !== void 0)
      throw invalid("INVALID_OPTION", "connect opens its own connections, which do not send the token; omit token");
    let token = tokenOf(options.token), connect = (endpoint) => ({
      transport: createGrpcWebTransport({ baseUrl: endpoint, interceptors: login(endpoint, token) })
    });
    super(options, globalThis.location?.origin ?? "", connect, void 0, void 0, token);
  }
};

// gen/google/api/http_pb.ts
var file_google_api_http2 = /* @__PURE__ */ fileDesc("ChVnb29nbGUvYXBpL2h0dHAucHJvdG8SCmdvb2dsZS5hcGkiVAoESHR0cBIjCgVydWxlcxgBIAMoCzIULmdvb2dsZS5hcGkuSHR0cFJ1bGUSJwofZnVsbHlfZGVjb2RlX3Jlc2VydmVkX2V4cGFuc2lvbhgCIAEoCCKBAgoISHR0cFJ1bGUSEAoIc2VsZWN0b3IYASABKAkSDQoDZ2V0GAIgASgJSAASDQoDcHV0GAMgASgJSAASDgoEcG9zdBgEIAEoCUgAEhAKBmRlbGV0ZRgFIAEoCUgAEg8KBXBhdGNoGAYgASgJSAASLwoGY3VzdG9tGAggASgLMh0uZ29vZ2xlLmFwaS5DdXN0b21IdHRwUGF0dGVybkgAEgwKBGJvZHkYByABKAkSFQoNcmVzcG9uc2VfYm9keRgMIAEoCRIxChNhZGRpdGlvbmFsX2JpbmRpbmdzGAsgAygLMhQuZ29vZ2xlLmFwaS5IdHRwUnVsZUIJCgdwYXR0ZXJuIi8KEUN1c3RvbUh0dHBQYXR0ZXJuEgwKBGtpbmQYASABKAkSDAoEcGF0aBgCIAEoCUJnCg5jb20uZ29vZ2xlLmFwaUIJSHR0cFByb3RvUAFaQWdvb2dsZS5nb2xhbmcub3JnL2dlbnByb3RvL2dvb2dsZWFwaXMvYXBpL2Fubm90YXRpb25zO2Fubm90YXRpb25zogIER0FQSWIGcHJvdG8z");

// gen/google/api/annotations_pb.ts
var file_google_api_annotations2 = /* @__PURE__ */ fileDesc("Chxnb29nbGUvYXBpL2Fubm90YXRpb25zLnByb3RvEgpnb29nbGUuYXBpOksKBGh0dHASHi5nb29nbGUucHJvdG9idWYuTWV0aG9kT3B0aW9ucxiwyrwiIAEoCzIULmdvb2dsZS5hcGkuSHR0cFJ1bGVSBGh0dHBCbgoOY29tLmdvb2dsZS5hcGlCEEFubm90YXRpb25zUHJvdG9QAVpBZ29vZ2xlLmdvbGFuZy5vcmcvZ2VucHJvdG8vZ29vZ2xlYXBpcy9hcGkvYW5ub3RhdGlvbnM7YW5ub3RhdGlvbnOiAgRHQVBJYgZwcm90bzM", [file_google_api_http2, file_google_protobuf_descriptor]);

// gen/kvstore/admin/v1/admin_pb.ts
var file_kvstore_admin_v1_admin = /* @__PURE__ */ fileDesc("ChxrdnN0b3JlL2FkbWluL3YxL2FkbWluLnByb3RvEhBrdnN0b3JlLmFkbWluLnYxIg8KDVN0YXR1c1JlcXVlc3QiyAMKDlN0YXR1c1Jlc3BvbnNlEgwKBG5vZGUYASABKAkSDwoHdmVyc2lvbhgCIAEoCRIOCgZlbmdpbmUYAyABKAkSDQoFcmVhZHkYBCABKAgSGAoQbm90X3JlYWR5X3JlYXNvbhgFIAEoCRIQCgh3cml0YWJsZRgGIAEoCBIOCgZzaGFyZHMYByABKA0SFgoOdXB0aW1lX3NlY29uZHMYCCABKAESEgoKZGlza19ieXRlcxgJIAEoARIUCgxtZW1vcnlfYnl0ZXMYCiABKAESSwoOZW5naW5lX2ZpZ3VyZXMYCyADKAsyMy5rdnN0b3JlLmFkbWluLnYxLlN0YXR1c1Jlc3BvbnNlLkVuZ2luZUZpZ3VyZXNFbnRyeRIOCgZkYW1hZ2UYDCADKAkSFgoOYmFja3VwX3NlY29uZHMYDSABKAESFgoOYmFja3VwX3Ryb3VibGUYDiABKAkSJwoGYWxhcm1zGA8gAygLMhcua3ZzdG9yZS5hZG1pbi52MS5BbGFybRIOCgZub3dfbXMYECABKAQaNAoSRW5naW5lRmlndXJlc0VudHJ5EgsKA2tleRgBIAEoCRINCgV2YWx1ZRgCIAEoAToCOAEiVAoFQWxhcm0SDAoEbmFtZRgBIAEoCRIQCghzZXZlcml0eRgCIAEoCRIMCgR0ZXh0GAMgASgJEg4KBnJlbWVkeRgEIAEoCRINCgVub2RlcxgFIAMoCSIQCg5PYnNlcnZlUmVxdWVzdCKoAQoPT2JzZXJ2ZVJlc3BvbnNlEicKBmFsYXJtcxgBIAMoCzIXLmt2c3RvcmUuYWRtaW4udjEuQWxhcm0SLAoFbm9kZXMYAiADKAsyHS5rdnN0b3JlLmFkbWluLnYxLk5vZGVGaWd1cmVzEiwKBnNpbGVudBgDIAMoCzIcLmt2c3RvcmUuYWRtaW4udjEuU2lsZW50Tm9kZRIQCghsZWZ0X291dBgEIAEoDSLrAQoLTm9kZUZpZ3VyZXMSCgoCaWQYASABKAkSDwoHcmVsZWFzZRgCIAEoCRIPCgdsZWFkZXJzGAMgASgNEg0KBWNhbGxzGAQgASgBEg4KBmVycm9ycxgFIAEoARIYCgtwOTlfc2Vjb25kcxgGIAEoAUgAiAEBEh0KEHN5bmNfcDk5X3NlY29uZHMYByABKAFIAYgBARIYChBkaXNrX3RvdGFsX2J5dGVzGAggASgBEhcKD2Rpc2tfZnJlZV9ieXRlcxgJIAEoAUIOCgxfcDk5X3NlY29uZHNCEwoRX3N5bmNfcDk5X3NlY29uZHMiKAoKU2lsZW50Tm9kZRIKCgJpZBgBIAEoCRIOCgZyZWFzb24YAiABKAkiEgoQTGlzdE5vZGVzUmVxdWVzdCJaChFMaXN0Tm9kZXNSZXNwb25zZRIlCgVub2RlcxgBIAMoCzIWLmt2c3RvcmUuYWRtaW4udjEuTm9kZRINCgVlcG9jaBgCIAEoBBIPCgd2ZXJzaW9uGAMgASgNItABCgROb2RlEgoKAmlkGAEgASgJEg8KB2FkZHJlc3MYAiABKAkSDQoFc3RhdGUYAyABKAkSEAoIcmVwbGljYXMYBCABKA0SDwoHbGVhZGVycxgFIAEoDRIMCgR6b25lGAYgASgJEg4KBndlaWdodBgHIAEoDRIOCgZtb3ZpbmcYCCABKA0SEgoKbWV0YV92b3RlchgJIAEoCBIOCgZkZXRhaWwYCiABKAkSDwoHcmVsZWFzZRgLIAEoCRIWCg5uZXdlc3RfdmVyc2lvbhgMIAEoDSItCg5BZGROb2RlUmVxdWVzdBIKCgJpZBgBIAEoCRIPCgdhZGRyZXNzGAIgASgJIigKD0FkZE5vZGVSZXNwb25zZRIVCg1zdGFydF9jb21tYW5kGAEgASgJIi4KEVJlbW92ZU5vZGVSZXF1ZXN0EgoKAmlkGAEgASgJEg0KBWZvcmNlGAIgASgIIhQKElJlbW92ZU5vZGVSZXNwb25zZSIeChBEcmFpbk5vZGVSZXF1ZXN0EgoKAmlkGAEgASgJIhMKEURyYWluTm9kZVJlc3BvbnNlIiwKElJlcGxhY2VOb2RlUmVxdWVzdBIKCgJpZBgBIAEoCRIKCgJieRgCIAEoCSIVChNSZXBsYWNlTm9kZVJlc3BvbnNlIh4KEFJlbmV3Tm9kZVJlcXVlc3QSCgoCaWQYASABKAkiEwoRUmVuZXdOb2RlUmVzcG9uc2UiGwoZR2V0Q2x1c3RlclNldHRpbmdzUmVxdWVzdCJRChpHZXRDbHVzdGVyU2V0dGluZ3NSZXNwb25zZRIzCghzZXR0aW5ncxgBIAEoCzIhLmt2c3RvcmUuYWRtaW4udjEuQ2x1c3RlclNldHRpbmdzIqsBCg9DbHVzdGVyU2V0dGluZ3MSGgoScmVwbGljYXRpb25fZmFjdG9yGAEgASgNEh0KFXJlcGxhY2VfYWZ0ZXJfc2Vjb25kcxgCIAEoDRIRCgltb3Zlc19tYXgYAyABKA0SFwoPdXBncmFkZV9ieV9oYW5kGAQgASgIEjEKB2JhY2t1cHMYBSABKAsyIC5rdnN0b3JlLmFkbWluLnYxLkJhY2t1cFNjaGVkdWxlIngKDkJhY2t1cFNjaGVkdWxlEhUKDWV2ZXJ5X3NlY29uZHMYASABKA0SEQoJa2VlcF9sYXN0GAIgASgNEhMKC2tlZXBfaG91cmx5GAMgASgNEhIKCmtlZXBfZGFpbHkYBCABKA0SEwoLa2VlcF93ZWVrbHkYBSABKA0isAIKHFVwZGF0ZUNsdXN0ZXJTZXR0aW5nc1JlcXVlc3QSHwoScmVwbGljYXRpb25fZmFjdG9yGAEgASgNSACIAQESIgoVcmVwbGFjZV9hZnRlcl9zZWNvbmRzGAIgASgNSAGIAQESFgoJbW92ZXNfbWF4GAMgASgNSAKIAQESHAoPdXBncmFkZV9ieV9oYW5kGAQgASgISAOIAQESNgoHYmFja3VwcxgFIAEoCzIgLmt2c3RvcmUuYWRtaW4udjEuQmFja3VwU2NoZWR1bGVIBIgBAUIVChNfcmVwbGljYXRpb25fZmFjdG9yQhgKFl9yZXBsYWNlX2FmdGVyX3NlY29uZHNCDAoKX21vdmVzX21heEISChBfdXBncmFkZV9ieV9oYW5kQgoKCF9iYWNrdXBzIhYKFEZpbmlzaFVwZ3JhZGVSZXF1ZXN0IigKFUZpbmlzaFVwZ3JhZGVSZXNwb25zZRIPCgd2ZXJzaW9uGAEgASgNIjMKDEtleUdyb3VwUnVsZRIRCglkZWxpbWl0ZXIYASABKAkSEAoIc2VnbWVudHMYAiABKA0iegoTU3BsaXRDbHVzdGVyUmVxdWVzdBITCgZzaGFyZHMYASABKA1IAIgBARIyCgprZXlfZ3JvdXBzGAIgASgLMh4ua3ZzdG9yZS5hZG1pbi52MS5LZXlHcm91cFJ1bGUSDwoHZHJ5X3J1bhgDIAEoCEIJCgdfc2hhcmRzInkKFFNwbGl0Q2x1c3RlclJlc3BvbnNlEg4KBnNoYXJkcxgBIAEoDRIyCgprZXlfZ3JvdXBzGAIgASgLMh4ua3ZzdG9yZS5hZG1pbi52MS5LZXlHcm91cFJ1bGUSDwoHc3RhcnRlZBgDIAEoCBIMCgRkb25lGAQgASgIIjEKEVN0YXJ0Q2hlY2tSZXF1ZXN0EhIKBXNoYXJkGAEgASgNSACIAQFCCAoGX3NoYXJkIi4KElN0YXJ0Q2hlY2tSZXNwb25zZRIMCgRub2RlGAEgASgJEgoKAmlkGAIgASgEIjsKD0dldENoZWNrUmVxdWVzdBIMCgRub2RlGAEgASgJEgoKAmlkGAIgASgEEg4KBm9mZnNldBgDIAEoDSJOChBHZXRDaGVja1Jlc3BvbnNlEiwKBmdyb3VwcxgBIAMoCzIcLmt2c3RvcmUuYWRtaW4udjEuR3JvdXBDaGVjaxIMCgRkb25lGAIgASgIIosBCgpHcm91cENoZWNrEhIKBXNoYXJkGAEgASgNSACIAQESDgoGcmVzdWx0GAIgASgJEg0KBWluZGV4GAMgASgEEg4KBmRldGFpbBgEIAEoCRIwCghyZXBsaWNhcxgFIAMoCzIeLmt2c3RvcmUuYWRtaW4udjEuUmVwbGljYUNoZWNrQggKBl9zaGFyZCKbAQoMUmVwbGljYUNoZWNrEgwKBG5vZGUYASABKAkSDgoGcmVzdWx0GAIgASgJEg4KBmRldGFpbBgDIAEoCRIMCgRoYXNoGAQgASgJEgwKBGtleXMYBSABKAQSGwoOdmVyaWZpZWRfYnl0ZXMYBiABKARIAIgBARIRCglyZXBsYWNpbmcYByABKAhCEQoPX3ZlcmlmaWVkX2J5dGVzIlQKHVVwZGF0ZUNsdXN0ZXJTZXR0aW5nc1Jlc3BvbnNlEjMKCHNldHRpbmdzGAEgASgLMiEua3ZzdG9yZS5hZG1pbi52MS5DbHVzdGVyU2V0dGluZ3MiEwoRTGlzdFNoYXJkc1JlcXVlc3QiPQoSTGlzdFNoYXJkc1Jlc3BvbnNlEicKBnNoYXJkcxgBIAMoCzIXLmt2c3RvcmUuYWRtaW4udjEuU2hhcmQiswEKBVNoYXJkEgoKAmlkGAEgASgNEg4KBmxlYWRlchgCIAEoCRIQCghyZXBsaWNhcxgDIAMoCRIMCgRrZXlzGAQgASgBEg0KBWJ5dGVzGAUgASgBEg4KBnZvdGVycxgGIAMoCRIQCghsZWFybmVycxgHIAMoCRIOCgZ0YXJnZXQYCCADKAkSLQoGY2hhbmdlGAkgASgLMh0ua3ZzdG9yZS5hZG1pbi52MS5TaGFyZENoYW5nZSKLAQoLU2hhcmRDaGFuZ2USDAoEZnJvbRgBIAEoCRIKCgJ0bxgCIAEoCRIMCgRzdGVwGAMgASgJEhYKDmVudHJpZXNfYmVoaW5kGAQgASgEEhAKCHByb2dyZXNzGAUgASgBEhkKDHNlY29uZHNfbGVmdBgGIAEoAUgAiAEBQg8KDV9zZWNvbmRzX2xlZnQiMAoRTW92ZUxlYWRlclJlcXVlc3QSDQoFc2hhcmQYASABKA0SDAoEbm9kZRgCIAEoCSIUChJNb3ZlTGVhZGVyUmVzcG9uc2UiLgoOQ29tcGFjdFJlcXVlc3QSEgoFc2hhcmQYASABKA1IAIgBAUIICgZfc2hhcmQiIQoPQ29tcGFjdFJlc3BvbnNlEg4KBnNoYXJkcxgBIAEoDSIOCgxGbHVzaFJlcXVlc3QiDwoNRmx1c2hSZXNwb25zZSISChBHZXRDb25maWdSZXF1ZXN0IkIKEUdldENvbmZpZ1Jlc3BvbnNlEi0KBnZhbHVlcxgBIAMoCzIdLmt2c3RvcmUuYWRtaW4udjEuQ29uZmlnVmFsdWUiOQoLQ29uZmlnVmFsdWUSCwoDa2V5GAEgASgJEg0KBXZhbHVlGAIgASgJEg4KBm9yaWdpbhgDIAEoCSIxChNDcmVhdGVCYWNrdXBSZXF1ZXN0EhEKBG5hbWUYASABKAlIAIgBAUIHCgVfbmFtZSJQChRDcmVhdGVCYWNrdXBSZXNwb25zZRIMCgRwYXRoGAEgASgJEg0KBWJ5dGVzGAIgASgBEg0KBWZpbGVzGAMgASgNEgwKBGtleXMYBCABKAEiMQoSQmVnaW5CYWNrdXBSZXF1ZXN0EhsKE3N1cHBvcnRzX2tleV9ncm91cHMYASABKAgi3gEKE0JlZ2luQmFja3VwUmVzcG9uc2USCwoDcnVuGAEgASgJEg8KB2NsdXN0ZXIYAiABKAkSDgoGZW5naW5lGAMgASgJEhIKCmNvbnNpc3RlbnQYBCABKAgSDgoGYWNjZXNzGAUgASgJEi0KBnNoYXJkcxgGIAMoCzIdLmt2c3RvcmUuYWRtaW4udjEuQmFja3VwU2hhcmQSMgoKa2V5X2dyb3VwcxgHIAEoCzIeLmt2c3RvcmUuYWRtaW4udjEuS2V5R3JvdXBSdWxlEhIKCmhhc19sZWFzZXMYCCABKAgiiwEKC0JhY2t1cFNoYXJkEg0KBXNoYXJkGAEgASgNEgwKBG5vZGUYAiABKAkSDAoEa2V5cxgDIAEoARIUCgxsYXN0X3ZlcnNpb24YBCABKAQSDgoGbm93X21zGAUgASgEEisKBWZpbGVzGAYgAygLMhwua3ZzdG9yZS5hZG1pbi52MS5CYWNrdXBGaWxlIkMKCkJhY2t1cEZpbGUSDAoEbmFtZRgBIAEoCRINCgVieXRlcxgCIAEoBBIQCgN1aWQYAyABKARIAIgBAUIGCgRfdWlkIlsKEVJlYWRCYWNrdXBSZXF1ZXN0EgsKA3J1bhgBIAEoCRIMCgRub2RlGAIgASgJEg0KBXNoYXJkGAMgASgNEgwKBGZpbGUYBCABKAkSDgoGb2Zmc2V0GAUgASgEIjIKElJlYWRCYWNrdXBSZXNwb25zZRIMCgRkYXRhGAEgASgMEg4KBmNyYzMyYxgCIAEoDSJRChdWZXJpZnlCYWNrdXBGaWxlUmVxdWVzdBILCgNydW4YASABKAkSDAoEbm9kZRgCIAEoCRINCgVzaGFyZBgDIAEoDRIMCgRmaWxlGAQgASgJIj8KGFZlcmlmeUJhY2t1cEZpbGVSZXNwb25zZRIPCgdjb3JydXB0GAEgASgIEhIKCnJlcGxpY2F0ZWQYAiABKAgiLgoQRW5kQmFja3VwUmVxdWVzdBILCgNydW4YASABKAkSDQoFbm9kZXMYAiADKAkiEwoRRW5kQmFja3VwUmVzcG9uc2UiRwoTQmVnaW5SZXN0b3JlUmVxdWVzdBITCgtmaW5nZXJwcmludBgBIAEoDRIbChNzdXBwb3J0c19rZXlfZ3JvdXBzGAIgASgIIogBChRCZWdpblJlc3RvcmVSZXNwb25zZRILCgNydW4YASABKAQSLwoGc2xpY2VzGAIgAygLMh8ua3ZzdG9yZS5hZG1pbi52MS5SZXN0b3JlZFNsaWNlEjIKCmtleV9ncm91cHMYAyABKAsyHi5rdnN0b3JlLmFkbWluLnYxLktleUdyb3VwUnVsZSIrCg1SZXN0b3JlZFNsaWNlEgwKBG5leHQYASABKAQSDAoEZG9uZRgCIAEoCCKXAQoPTG9hZFJvd3NSZXF1ZXN0EgsKA3J1bhgBIAEoBBINCgVzbGljZRgCIAEoDRIOCgZudW1iZXIYAyABKAQSKQoEcm93cxgEIAMoCzIbLmt2c3RvcmUuYWRtaW4udjEuTG9hZGVkUm93Ei0KBmxlYXNlcxgFIAMoCzIdLmt2c3RvcmUuYWRtaW4udjEuTG9hZGVkTGVhc2UiTwoLTG9hZGVkTGVhc2USCgoCaWQYASABKAQSEwoLZ3JhbnRlZF90dGwYAiABKA0SEAoIbGl2ZXNfbXMYAyABKAQSDQoFb3duZXIYBCABKAkikwEKCUxvYWRlZFJvdxILCgNrZXkYASABKAkSDgoEanNvbhgCIAEoDEgAEg0KA3JhdxgDIAEoDEgAEg8KB3ZlcnNpb24YBCABKAQSFQoIbGl2ZXNfbXMYBSABKARIAYgBARISCgVsZWFzZRgGIAEoBEgCiAEBQgcKBXZhbHVlQgsKCV9saXZlc19tc0IICgZfbGVhc2UiEgoQTG9hZFJvd3NSZXNwb25zZSJzChVMb2FkUmVxdWVzdElkc1JlcXVlc3QSCwoDcnVuGAEgASgEEg0KBXNsaWNlGAIgASgNEg4KBm51bWJlchgDIAEoBBIuCgNpZHMYBCADKAsyIS5rdnN0b3JlLmFkbWluLnYxLkxvYWRlZFJlcXVlc3RJZCI/Cg9Mb2FkZWRSZXF1ZXN0SWQSCgoCaWQYASABKAkSDgoGcmVzdWx0GAIgASgMEhAKCGxpdmVzX21zGAMgASgEIhgKFkxvYWRSZXF1ZXN0SWRzUmVzcG9uc2UiRwoRRW5kUmVzdG9yZVJlcXVlc3QSCwoDcnVuGAEgASgEEhQKDGxhc3RfdmVyc2lvbhgCIAEoBBIPCgdnaXZlX3VwGAMgASgIIhQKEkVuZFJlc3RvcmVSZXNwb25zZSK1AQoWUmVzdG9yZU1ldGFkYXRhUmVxdWVzdBITCgZhY2Nlc3MYASABKAlIAIgBARIyCghzY2hlZHVsZRgCIAEoCzIgLmt2c3RvcmUuYWRtaW4udjEuQmFja3VwU2NoZWR1bGUSMAoDZW5kGAMgASgLMiMua3ZzdG9yZS5hZG1pbi52MS5FbmRSZXN0b3JlUmVxdWVzdBIVCg12YWxpZGF0ZV9vbmx5GAQgASgIQgkKB19hY2Nlc3MiKgoXUmVzdG9yZU1ldGFkYXRhUmVzcG9uc2USDwoHcGVuZGluZxgBIAMoCSIRCg9MaXN0U2xvd1JlcXVlc3QiSwoQTGlzdFNsb3dSZXNwb25zZRIMCgRub2RlGAEgASgJEikKBWNhbGxzGAIgAygLMhoua3ZzdG9yZS5hZG1pbi52MS5TbG93Q2FsbCKYAQoIU2xvd0NhbGwSCgoCb3AYASABKAkSCwoDa2V5GAIgASgJEhEKCW1vcmVfa2V5cxgDIAEoDRIQCghiZWdhbl9tcxgEIAEoBBIPCgdzZWNvbmRzGAUgASgBEi0KBnN0YWdlcxgGIAEoCzIdLmt2c3RvcmUuYWRtaW4udjEuV3JpdGVTdGFnZXMSDgoGcmVhc29uGAcgASgJImoKC1dyaXRlU3RhZ2VzEhUKDXF1ZXVlX3NlY29uZHMYASABKAESEwoLbG9nX3NlY29uZHMYAiABKAESGAoQbWFqb3JpdHlfc2Vjb25kcxgDIAEoARIVCg1hcHBseV9zZWNvbmRzGAQgASgBIh4KC0VjaG9SZXF1ZXN0Eg8KB3BheWxvYWQYASABKAwiHwoMRWNob1Jlc3BvbnNlEg8KB3BheWxvYWQYASABKAwiMAoRRWNob1N0cmVhbVJlcXVlc3QSCgoCaWQYASABKAQSDwoHcGF5bG9hZBgCIAEoDCIxChJFY2hvU3RyZWFtUmVzcG9uc2USCgoCaWQYASABKAQSDwoHcGF5bG9hZBgCIAEoDCIPCg1XaG9BbUlSZXF1ZXN0IoABCg5XaG9BbUlSZXNwb25zZRIMCgR1c2VyGAEgASgJEhIKCmNyZWRlbnRpYWwYAiABKAkSDAoEcmVhZBgDIAMoCRINCgV3cml0ZRgEIAMoCRIPCgdvYnNlcnZlGAUgASgIEg0KBWFkbWluGAYgASgIEg8KB2VuZHNfbXMYByABKAQiEgoQR2V0QWNjZXNzUmVxdWVzdCKKAQoRR2V0QWNjZXNzUmVzcG9uc2USJQoFcm9sZXMYASADKAsyFi5rdnN0b3JlLmFkbWluLnYxLlJvbGUSJQoFdXNlcnMYAiADKAsyFi5rdnN0b3JlLmFkbWluLnYxLlVzZXISJwoGdG9rZW5zGAMgAygLMhcua3ZzdG9yZS5hZG1pbi52MS5Ub2tlbiIjCgZDaGFuZ2USCgoCYnkYASABKAkSDQoFYXRfbXMYAiABKAQibQoEUm9sZRIMCgRuYW1lGAEgASgJEgwKBHJlYWQYAiADKAkSDQoFd3JpdGUYAyADKAkSDwoHb2JzZXJ2ZRgEIAEoCBIpCgdjaGFuZ2VkGAUgASgLMhgua3ZzdG9yZS5hZG1pbi52MS5DaGFuZ2UilwEKBFVzZXISDAoEbmFtZRgBIAEoCRINCgVyb2xlcxgCIAMoCRIQCghkaXNhYmxlZBgDIAEoCBIUCgxjZXJ0aWZpY2F0ZXMYBCADKAkSDAoEcmF0ZRgFIAEoDRIRCglpbl9mbGlnaHQYBiABKA0SKQoHY2hhbmdlZBgHIAEoCzIYLmt2c3RvcmUuYWRtaW4udjEuQ2hhbmdlIl0KBVRva2VuEgoKAmlkGAEgASgJEgwKBHVzZXIYAiABKAkSDwoHZW5kc19tcxgDIAEoBBIpCgdjaGFuZ2VkGAQgASgLMhgua3ZzdG9yZS5hZG1pbi52MS5DaGFuZ2UiTAoOU2V0Um9sZVJlcXVlc3QSDAoEbmFtZRgBIAEoCRIMCgRyZWFkGAIgAygJEg0KBXdyaXRlGAMgAygJEg8KB29ic2VydmUYBCABKAgiIgoPU2V0Um9sZVJlc3BvbnNlEg8KB3BlbmRpbmcYASADKAkiIQoRRGVsZXRlUm9sZVJlcXVlc3QSDAoEbmFtZRgBIAEoCSI2ChJEZWxldGVSb2xlUmVzcG9uc2USDwoHZGVsZXRlZBgBIAEoCBIPCgdwZW5kaW5nGAIgAygJIhYKBU5hbWVzEg0KBW5hbWVzGAEgAygJIoQCCg5TZXRVc2VyUmVxdWVzdBIMCgRuYW1lGAEgASgJEiYKBXJvbGVzGAIgASgLMhcua3ZzdG9yZS5hZG1pbi52MS5OYW1lcxIVCghkaXNhYmxlZBgDIAEoCEgAiAEBEi0KDGNlcnRpZmljYXRlcxgEIAEoCzIXLmt2c3RvcmUuYWRtaW4udjEuTmFtZXMSGAoQbmV3X2NlcnRpZmljYXRlcxgFIAEoCBIRCgRyYXRlGAYgASgNSAGIAQESFgoJaW5fZmxpZ2h0GAcgASgNSAKIAQESDQoFZm9yY2UYCCABKAhCCwoJX2Rpc2FibGVkQgcKBV9yYXRlQgwKCl9pbl9mbGlnaHQiIgoPU2V0VXNlclJlc3BvbnNlEg8KB3BlbmRpbmcYASADKAkiMAoRRGVsZXRlVXNlclJlcXVlc3QSDAoEbmFtZRgBIAEoCRINCgVmb3JjZRgCIAEoCCI2ChJEZWxldGVVc2VyUmVzcG9uc2USDwoHZGVsZXRlZBgBIAEoCBIPCgdwZW5kaW5nGAIgAygJIkIKD0FkZFRva2VuUmVxdWVzdBIMCgR1c2VyGAEgASgJEgwKBGhhc2gYAiABKAwSEwoLdHRsX3NlY29uZHMYAyABKAQiLwoQQWRkVG9rZW5SZXNwb25zZRIKCgJpZBgBIAEoCRIPCgdwZW5kaW5nGAIgAygJIiAKEkRlbGV0ZVRva2VuUmVxdWVzdBIKCgJpZBgBIAEoCSI3ChNEZWxldGVUb2tlblJlc3BvbnNlEg8KB2RlbGV0ZWQYASABKAgSDwoHcGVuZGluZxgCIAMoCTKUHgoMQWRtaW5TZXJ2aWNlEksKBlN0YXR1cxIfLmt2c3RvcmUuYWRtaW4udjEuU3RhdHVzUmVxdWVzdBogLmt2c3RvcmUuYWRtaW4udjEuU3RhdHVzUmVzcG9uc2USTgoHT2JzZXJ2ZRIgLmt2c3RvcmUuYWRtaW4udjEuT2JzZXJ2ZVJlcXVlc3QaIS5rdnN0b3JlLmFkbWluLnYxLk9ic2VydmVSZXNwb25zZRJUCglMaXN0Tm9kZXMSIi5rdnN0b3JlLmFkbWluLnYxLkxpc3ROb2Rlc1JlcXVlc3QaIy5rdnN0b3JlLmFkbWluLnYxLkxpc3ROb2Rlc1Jlc3BvbnNlEk4KB0FkZE5vZGUSIC5rdnN0b3JlLmFkbWluLnYxLkFkZE5vZGVSZXF1ZXN0GiEua3ZzdG9yZS5hZG1pbi52MS5BZGROb2RlUmVzcG9uc2USVwoKUmVtb3ZlTm9kZRIjLmt2c3RvcmUuYWRtaW4udjEuUmVtb3ZlTm9kZVJlcXVlc3QaJC5rdnN0b3JlLmFkbWluLnYxLlJlbW92ZU5vZGVSZXNwb25zZRJUCglEcmFpbk5vZGUSIi5rdnN0b3JlLmFkbWluLnYxLkRyYWluTm9kZVJlcXVlc3QaIy5rdnN0b3JlLmFkbWluLnYxLkRyYWluTm9kZVJlc3BvbnNlEloKC1JlcGxhY2VOb2RlEiQua3ZzdG9yZS5hZG1pbi52MS5SZXBsYWNlTm9kZVJlcXVlc3QaJS5rdnN0b3JlLmFkbWluLnYxLlJlcGxhY2VOb2RlUmVzcG9uc2USVAoJUmVuZXdOb2RlEiIua3ZzdG9yZS5hZG1pbi52MS5SZW5ld05vZGVSZXF1ZXN0GiMua3ZzdG9yZS5hZG1pbi52MS5SZW5ld05vZGVSZXNwb25zZRJXCgpMaXN0U2hhcmRzEiMua3ZzdG9yZS5hZG1pbi52MS5MaXN0U2hhcmRzUmVxdWVzdBokLmt2c3RvcmUuYWRtaW4udjEuTGlzdFNoYXJkc1Jlc3BvbnNlElcKCk1vdmVMZWFkZXISIy5rdnN0b3JlLmFkbWluLnYxLk1vdmVMZWFkZXJSZXF1ZXN0GiQua3ZzdG9yZS5hZG1pbi52MS5Nb3ZlTGVhZGVyUmVzcG9uc2USbwoSR2V0Q2x1c3RlclNldHRpbmdzEisua3ZzdG9yZS5hZG1pbi52MS5HZXRDbHVzdGVyU2V0dGluZ3NSZXF1ZXN0Giwua3ZzdG9yZS5hZG1pbi52MS5HZXRDbHVzdGVyU2V0dGluZ3NSZXNwb25zZRJ4ChVVcGRhdGVDbHVzdGVyU2V0dGluZ3MSLi5rdnN0b3JlLmFkbWluLnYxLlVwZGF0ZUNsdXN0ZXJTZXR0aW5nc1JlcXVlc3QaLy5rdnN0b3JlLmFkbWluLnYxLlVwZGF0ZUNsdXN0ZXJTZXR0aW5nc1Jlc3BvbnNlEmAKDUZpbmlzaFVwZ3JhZGUSJi5rdnN0b3JlLmFkbWluLnYxLkZpbmlzaFVwZ3JhZGVSZXF1ZXN0Gicua3ZzdG9yZS5hZG1pbi52MS5GaW5pc2hVcGdyYWRlUmVzcG9uc2USXQoMU3BsaXRDbHVzdGVyEiUua3ZzdG9yZS5hZG1pbi52MS5TcGxpdENsdXN0ZXJSZXF1ZXN0GiYua3ZzdG9yZS5hZG1pbi52MS5TcGxpdENsdXN0ZXJSZXNwb25zZRJXCgpTdGFydENoZWNrEiMua3ZzdG9yZS5hZG1pbi52MS5TdGFydENoZWNrUmVxdWVzdBokLmt2c3RvcmUuYWRtaW4udjEuU3RhcnRDaGVja1Jlc3BvbnNlElEKCEdldENoZWNrEiEua3ZzdG9yZS5hZG1pbi52MS5HZXRDaGVja1JlcXVlc3QaIi5rdnN0b3JlLmFkbWluLnYxLkdldENoZWNrUmVzcG9uc2USTgoHQ29tcGFjdBIgLmt2c3RvcmUuYWRtaW4udjEuQ29tcGFjdFJlcXVlc3QaIS5rdnN0b3JlLmFkbWluLnYxLkNvbXBhY3RSZXNwb25zZRJICgVGbHVzaBIeLmt2c3RvcmUuYWRtaW4udjEuRmx1c2hSZXF1ZXN0Gh8ua3ZzdG9yZS5hZG1pbi52MS5GbHVzaFJlc3BvbnNlElQKCUdldENvbmZpZxIiLmt2c3RvcmUuYWRtaW4udjEuR2V0Q29uZmlnUmVxdWVzdBojLmt2c3RvcmUuYWRtaW4udjEuR2V0Q29uZmlnUmVzcG9uc2USXQoMQ3JlYXRlQmFja3VwEiUua3ZzdG9yZS5hZG1pbi52MS5DcmVhdGVCYWNrdXBSZXF1ZXN0GiYua3ZzdG9yZS5hZG1pbi52MS5DcmVhdGVCYWNrdXBSZXNwb25zZRJaCgtCZWdpbkJhY2t1cBIkLmt2c3RvcmUuYWRtaW4udjEuQmVnaW5CYWNrdXBSZXF1ZXN0GiUua3ZzdG9yZS5hZG1pbi52MS5CZWdpbkJhY2t1cFJlc3BvbnNlElkKClJlYWRCYWNrdXASIy5rdnN0b3JlLmFkbWluLnYxLlJlYWRCYWNrdXBSZXF1ZXN0GiQua3ZzdG9yZS5hZG1pbi52MS5SZWFkQmFja3VwUmVzcG9uc2UwARJpChBWZXJpZnlCYWNrdXBGaWxlEikua3ZzdG9yZS5hZG1pbi52MS5WZXJpZnlCYWNrdXBGaWxlUmVxdWVzdBoqLmt2c3RvcmUuYWRtaW4udjEuVmVyaWZ5QmFja3VwRmlsZVJlc3BvbnNlElQKCUVuZEJhY2t1cBIiLmt2c3RvcmUuYWRtaW4udjEuRW5kQmFja3VwUmVxdWVzdBojLmt2c3RvcmUuYWRtaW4udjEuRW5kQmFja3VwUmVzcG9uc2USXQoMQmVnaW5SZXN0b3JlEiUua3ZzdG9yZS5hZG1pbi52MS5CZWdpblJlc3RvcmVSZXF1ZXN0GiYua3ZzdG9yZS5hZG1pbi52MS5CZWdpblJlc3RvcmVSZXNwb25zZRJRCghMb2FkUm93cxIhLmt2c3RvcmUuYWRtaW4udjEuTG9hZFJvd3NSZXF1ZXN0GiIua3ZzdG9yZS5hZG1pbi52MS5Mb2FkUm93c1Jlc3BvbnNlEmMKDkxvYWRSZXF1ZXN0SWRzEicua3ZzdG9yZS5hZG1pbi52MS5Mb2FkUmVxdWVzdElkc1JlcXVlc3QaKC5rdnN0b3JlLmFkbWluLnYxLkxvYWRSZXF1ZXN0SWRzUmVzcG9uc2USVwoKRW5kUmVzdG9yZRIjLmt2c3RvcmUuYWRtaW4udjEuRW5kUmVzdG9yZVJlcXVlc3QaJC5rdnN0b3JlLmFkbWluLnYxLkVuZFJlc3RvcmVSZXNwb25zZRJmCg9SZXN0b3JlTWV0YWRhdGESKC5rdnN0b3JlLmFkbWluLnYxLlJlc3RvcmVNZXRhZGF0YVJlcXVlc3QaKS5rdnN0b3JlLmFkbWluLnYxLlJlc3RvcmVNZXRhZGF0YVJlc3BvbnNlElEKCExpc3RTbG93EiEua3ZzdG9yZS5hZG1pbi52MS5MaXN0U2xvd1JlcXVlc3QaIi5rdnN0b3JlLmFkbWluLnYxLkxpc3RTbG93UmVzcG9uc2USRQoERWNobxIdLmt2c3RvcmUuYWRtaW4udjEuRWNob1JlcXVlc3QaHi5rdnN0b3JlLmFkbWluLnYxLkVjaG9SZXNwb25zZRJbCgpFY2hvU3RyZWFtEiMua3ZzdG9yZS5hZG1pbi52MS5FY2hvU3RyZWFtUmVxdWVzdBokLmt2c3RvcmUuYWRtaW4udjEuRWNob1N0cmVhbVJlc3BvbnNlKAEwARJjCgZXaG9BbUkSHy5rdnN0b3JlLmFkbWluLnYxLldob0FtSVJlcXVlc3QaIC5rdnN0b3JlLmFkbWluLnYxLldob0FtSVJlc3BvbnNlIhaC0+STAhASDi9hcGkvdjEvd2hvYW1pEmwKCUdldEFjY2VzcxIiLmt2c3RvcmUuYWRtaW4udjEuR2V0QWNjZXNzUmVxdWVzdBojLmt2c3RvcmUuYWRtaW4udjEuR2V0QWNjZXNzUmVzcG9uc2UiFoLT5JMCEBIOL2FwaS92MS9hY2Nlc3MSdgoHU2V0Um9sZRIgLmt2c3RvcmUuYWRtaW4udjEuU2V0Um9sZVJlcXVlc3QaIS5rdnN0b3JlLmFkbWluLnYxLlNldFJvbGVSZXNwb25zZSImgtPkkwIgOgEqGhsvYXBpL3YxL2FjY2Vzcy9yb2xlcy97bmFtZX0SfAoKRGVsZXRlUm9sZRIjLmt2c3RvcmUuYWRtaW4udjEuRGVsZXRlUm9sZVJlcXVlc3QaJC5rdnN0b3JlLmFkbWluLnYxLkRlbGV0ZVJvbGVSZXNwb25zZSIjgtPkkwIdKhsvYXBpL3YxL2FjY2Vzcy9yb2xlcy97bmFtZX0SdgoHU2V0VXNlchIgLmt2c3RvcmUuYWRtaW4udjEuU2V0VXNlclJlcXVlc3QaIS5rdnN0b3JlLmFkbWluLnYxLlNldFVzZXJSZXNwb25zZSImgtPkkwIgOgEqMhsvYXBpL3YxL2FjY2Vzcy91c2Vycy97bmFtZX0SfAoKRGVsZXRlVXNlchIjLmt2c3RvcmUuYWRtaW4udjEuRGVsZXRlVXNlclJlcXVlc3QaJC5rdnN0b3JlLmFkbWluLnYxLkRlbGV0ZVVzZXJSZXNwb25zZSIjgtPkkwIdKhsvYXBpL3YxL2FjY2Vzcy91c2Vycy97bmFtZX0SgAEKCEFkZFRva2VuEiEua3ZzdG9yZS5hZG1pbi52MS5BZGRUb2tlblJlcXVlc3QaIi5rdnN0b3JlLmFkbWluLnYxLkFkZFRva2VuUmVzcG9uc2UiLYLT5JMCJzoBKiIiL2FwaS92MS9hY2Nlc3MvdXNlcnMve3VzZXJ9L3Rva2VucxJ+CgtEZWxldGVUb2tlbhIkLmt2c3RvcmUuYWRtaW4udjEuRGVsZXRlVG9rZW5SZXF1ZXN0GiUua3ZzdG9yZS5hZG1pbi52MS5EZWxldGVUb2tlblJlc3BvbnNlIiKC0+STAhwqGi9hcGkvdjEvYWNjZXNzL3Rva2Vucy97aWR9Qm4KGmlvLmdpdGh1Yi5rdnN0b3JlLmFkbWluLnYxQgpBZG1pblByb3RvUAFaQmdpdGh1Yi5jb20va3ZzdG9yZS9rdnN0b3JlL2NsaWVudHMvZ28vZ2VuL2t2c3RvcmUvYWRtaW4vdjE7YWRtaW52MWIGcHJvdG8z", [file_google_api_annotations2]);
var AdminService = /* @__PURE__ */ serviceDesc(file_kvstore_admin_v1_admin, 0);

// src/api.ts
var transport = createGrpcWebTransport({ baseUrl: new URL(".", document.baseURI).href }), kv = new Client({ connect: () => ({ transport }) }), admin = createClient(AdminService, transport);
async function read(path, signal) {
  return (await fetch(new URL(path, document.baseURI), { signal })).text();
}
function errorOf(thrown) {
  return thrown instanceof KvError ? thrown : failureOf(thrown, !1).error;
}
function passes({ kind }) {
  return kind === "unavailable" || kind === "overloaded" || kind === "deadline-exceeded";
}
var ADVICE = {
  INVALID_JSON: "Correct the text and save again. Nothing was changed.",
  INVALID_KEY: "Choose another key. Nothing was changed.",
  INVALID_TTL: "Enter a duration such as 90, 10m or 2h. Nothing was changed.",
  LIMIT_EXCEEDED: "Make it smaller, or raise the limit in the node's settings. Nothing was changed.",
  DISK_FULL: "Free up space on the node's disk, or delete documents. Nothing was changed.",
  READ_ONLY: "The node's disk has failed. Check it, then restart the node. Nothing was changed.",
  NO_LEADER: "A leader election is in progress. If this persists, see the overview.",
  NO_QUORUM: "Too many nodes are down for a quorum. The overview lists the nodes to start.",
  NOT_SERVING: "The node is starting or stopping. Wait a moment.",
  OVERLOADED: "The node is overloaded. Wait a moment.",
  CROSS_ORIGIN: "Open this page at the node's own host name, or allow this name in the node's settings.",
  CORRUPTION: "Stored data is corrupt. Check the node's disk."
};
function advice({ kind, reason }) {
  return reason === "" && kind === "outcome-unknown" ? "The write may or may not have been applied. It is safe to retry." : reason === "" && (kind === "unavailable" || kind === "deadline-exceeded") ? "The node is not responding. This page retries automatically." : ADVICE[reason] ?? "";
}

// src/text.ts
var COUNT = new Intl.NumberFormat("en", { maximumFractionDigits: 0 }), SMALL = new Intl.NumberFormat("en", { maximumSignificantDigits: 2 });
function count(value) {
  return value < 10 ? SMALL.format(value) : COUNT.format(value);
}
function several(value, noun) {
  return `${count(value)} ${noun}${value === 1 ? "" : "s"}`;
}
function listed(names, max = 5) {
  let shown = names.length > max ? [...names.slice(0, max - 1), `${names.length - max + 1} more`] : names;
  return shown.length < 2 ? shown.join("") : `${shown.slice(0, -1).join(", ")} and ${shown.at(-1)}`;
}
function bytes(value) {
  let units = ["bytes", "KB", "MB", "GB", "TB"], [amount, unit] = [value, 0];
  for (; amount >= 1e3 && unit < units.length - 1; )
    amount /= 1e3, unit++;
  return unit === 0 ? several(value, "byte") : `${amount.toPrecision(3)} ${units[unit]}`;
}
var UNITS = { d: 86400, h: 3600, m: 60, s: 1 }, UNIT_NAMES = { d: "day", h: "hour", m: "min", s: "s" };
function span(seconds2) {
  let parts = [], left = Math.round(seconds2);
  for (let unit of ["d", "h", "m", "s"]) {
    let amount = Math.floor(left / UNITS[unit]);
    if (left -= amount * UNITS[unit], amount > 0) {
      let plural = amount > 1 && (unit === "d" || unit === "h") ? "s" : "";
      parts.push(`${amount} ${UNIT_NAMES[unit]}${plural}`);
    }
  }
  return parts.slice(0, 2).join(" ") || "0 s";
}
function shortSpan(total) {
  let left = total;
  return ["d", "h", "m", "s"].map((unit) => {
    let amount = Math.floor(left / UNITS[unit]);
    return left -= amount * UNITS[unit], amount > 0 ? `${amount}${unit}` : "";
  }).filter(Boolean).join(" ");
}
function seconds(text2) {
  return (text2.trim().toLowerCase().match(/^(?:\d+\s*[dhms]?\s*)+$/) && text2.toLowerCase().match(/\d+\s*[dhms]?/g))?.reduce((sum, part) => {
    let unit = /[dhms]/.exec(part)?.[0];
    return sum + Number.parseInt(part, 10) * UNITS[unit ?? "s"];
  }, 0);
}
var HIDDEN = /[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu;
function visible(key) {
  return key.replace(HIDDEN, (hidden) => `\\u{${hidden.codePointAt(0)?.toString(16)}}`);
}
function quoted(argument) {
  return /^[\w./:@%+,=-]+$/.test(argument) && !argument.startsWith("-") ? argument : `'${argument.replaceAll("'", "'\\''")}'`;
}
function duration(seconds2) {
  return seconds2 < 1 ? `${count(1e3 * seconds2)} ms` : `${count(seconds2)} s`;
}
function moment(time) {
  return new Date(time).toLocaleString("en-GB", { dateStyle: "medium", timeStyle: "short" });
}
function clock(time) {
  return new Date(time).toLocaleTimeString("en-GB");
}

// src/verdict.ts
function isAway({ state }) {
  return state === "down" || state === "lost";
}
function obstacle({ leader, voters }, nodes) {
  let away = new Set(nodes.filter(isAway).map(({ id }) => id)), there = voters.filter((id) => !away.has(id));
  return voters.length > 0 && 2 * there.length <= voters.length ? "no majority" : leader === "" || away.has(leader) ? "no leader" : "";
}
function spare({ nodes, shards }) {
  let away = new Set(nodes.filter(isAway).map(({ id }) => id)), left = shards.map(({ voters }) => {
    let majority = Math.floor(voters.length / 2) + 1;
    return voters.filter((id) => !away.has(id)).length - majority;
  });
  return Math.max(0, Math.min(...left));
}
function outlook(cluster) {
  let { nodes, shards } = cluster;
  if (shards.length === 0)
    return "";
  if (nodes.length === 1)
    return "This is the only node. While it is down, nothing can be read or written.";
  let more = spare(cluster);
  return more === 0 ? "If one more node fails, documents will become unavailable." : `${more === 1 ? "Any one node" : `Any ${count(more)} nodes`} can fail without loss of availability.`;
}
function awayProblem(node, { nodes, settings }) {
  let replaced = node.state === "lost" ? "Its replicas are being rebuilt on other nodes." : "", after = settings?.replaceAfterSeconds ?? 0, soon = nodes.filter((other) => !isAway(other)).length >= (settings?.replicationFactor ?? 1 / 0) && after > 0 ? `After ${span(after)} of downtime, its replicas are rebuilt on other nodes.` : "";
  return {
    id: `away ${node.id}`,
    what: `${node.id} is not responding.`,
    todo: `Restart it (its address was ${node.address}). ${replaced || soon}`.trim()
  };
}
function shardProblem(why, { nodes, shards }) {
  let ids = shards.filter((shard) => obstacle(shard, nodes) === why).map(({ id }) => `${id}`);
  if (ids.length === 0)
    return [];
  let all = ids.length === shards.length, which = all ? "All shards" : `${ids.length === 1 ? "Shard" : "Shards"} ${listed(ids)}`, have = ids.length === 1 && !all ? "has" : "have";
  return [
    why === "no majority" ? {
      id: why,
      what: `${which} ${have} too few reachable replicas for a quorum.`,
      todo: "Start the nodes that are down. No data is lost if their disks are intact."
    } : {
      id: why,
      what: `${which} ${have} no leader.`,
      todo: "An election usually takes seconds. If this persists, check the nodes' logs."
    }
  ];
}
function nodeProblem({ ready, writable, node, notReadyReason }) {
  return ready && writable ? [] : [
    {
      id: "node",
      what: `${node} ${ready ? "is not accepting writes" : "is not serving requests"}${notReadyReason && `: ${notReadyReason}`}.`,
      todo: "If this persists, check the node's disk and log."
    }
  ];
}
function judge(cluster) {
  let { nodes, status } = cluster, away = nodes.filter(isAway), out = [...shardProblem("no majority", cluster), ...shardProblem("no leader", cluster)], broken = out.length > 0 ? out : nodeProblem(status);
  return {
    state: broken.length > 0 ? "broken" : away.length > 0 ? "weak" : "well",
    sentence: sentence(cluster, away),
    outlook: broken.length > 0 ? "" : outlook(cluster),
    problems: [...broken, ...away.map((node) => awayProblem(node, cluster))]
  };
}
var TOLD = /* @__PURE__ */ new Set(["no_leader", "at_risk"]);
function alarmProblem({ name, text: text2, remedy, nodes }) {
  let todo = remedy.startsWith("kvstore") ? remedy : remedy.charAt(0).toUpperCase() + remedy.slice(1);
  return { id: `alarm ${name} ${text2}`, what: `${listed(nodes)}: ${text2}.`, todo: `${todo}.` };
}
function withAlarms(verdict, alarms) {
  let problems = alarms.filter(({ name, severity }) => severity === "page" && !TOLD.has(name)).map(alarmProblem);
  if (problems[0] === void 0)
    return verdict;
  let isWell = verdict.state === "well";
  return {
    ...verdict,
    state: isWell ? "weak" : verdict.state,
    sentence: isWell ? problems[0].what : verdict.sentence,
    problems: [...verdict.problems, ...problems]
  };
}
function sentence({ nodes, shards, status }, away) {
  let out = shards.filter((shard) => obstacle(shard, nodes) !== "").length;
  if (out > 0) {
    let part = Math.ceil(100 * out / shards.length);
    return out === shards.length ? "No document can be read or written." : `About ${part} % of the documents are unavailable.`;
  }
  if (!status.ready || !status.writable)
    return `${status.node} ${status.ready ? "is not accepting writes" : "is not serving requests"}.`;
  if (away.length > 0) {
    let names = listed(away.map(({ id }) => id)), are = away.length === 1 ? "is" : "are";
    return `All documents can be read and written, but ${names} ${are} down.`;
  }
  return `Healthy. ${nodes.length === 1 ? "The node is" : `All ${several(nodes.length, "node")} are`} up.`;
}

// src/cluster.ts
var PAUSE_MS = 1500, TIMEOUT_MS2 = 2e3, GAP_MAX_MS = 1e4;
async function ask() {
  let limit = { timeoutMs: TIMEOUT_MS2 }, [status, { nodes }, { shards }, settings] = await Promise.all([
    admin.status({}, limit),
    admin.listNodes({}, limit),
    admin.listShards({}, limit),
    // A standalone node may have no cluster settings.
    admin.getClusterSettings({}, limit).then(
      (answer) => answer.settings,
      () => {
      }
    )
  ]);
  return { status, nodes, shards, settings };
}
function answered(last, cluster) {
  let now = Date.now(), verdict = judge(cluster), before = last.cluster === void 0 || now - last.heard > GAP_MAX_MS, since = new Map(
    verdict.problems.map(({ id }) => [id, last.since.get(id) ?? { at: now, before }])
  );
  return { cluster, verdict, since, failure: void 0, heard: now };
}
function useCluster() {
  let [view, setView] = s2({
    cluster: void 0,
    verdict: void 0,
    since: /* @__PURE__ */ new Map(),
    failure: void 0,
    heard: Date.now()
  });
  return y2(() => {
    let timer, asking = !1, look = async () => {
      if (clearTimeout(timer), !(asking || document.hidden)) {
        asking = !0;
        try {
          let cluster = await ask();
          setView((last) => answered(last, cluster));
        } catch (thrown) {
          let failure = errorOf(thrown);
          setView((last) => ({ ...last, failure }));
        }
        asking = !1, timer = setTimeout(look, PAUSE_MS);
      }
    };
    return look(), document.addEventListener("visibilitychange", look), () => {
      clearTimeout(timer), document.removeEventListener("visibilitychange", look);
    };
  }, []), view;
}

// src/route.ts
function parse(hash) {
  let [path = "", query = ""] = hash.replace(/^#\/?/, "").split(/\?(.*)/s), fields = new URLSearchParams(query);
  return { page: path, field: (name) => fields.get(name) ?? "" };
}
function address(page, fields = {}) {
  let given = Object.entries(fields).filter(([, value]) => value !== ""), query = new URLSearchParams(given).toString().replace(/%2F/g, "/").replace(/%3A/g, ":");
  return `#/${page}${query && `?${query}`}`;
}
function go(to, replace = !1) {
  replace ? location.replace(to) : location.assign(to);
}
function useHash() {
  let [hash, setHash] = s2(location.hash);
  return y2(() => {
    let follow = () => setHash(location.hash);
    return addEventListener("hashchange", follow), () => removeEventListener("hashchange", follow);
  }, []), hash;
}

// node_modules/preact/jsx-runtime/dist/jsxRuntime.mjs
var f3 = /* @__PURE__ */ Symbol.for("pv"), o3 = 0;
function a3(t3, e3, n2, u3, a4, i3) {
  e3 || (e3 = {});
  var c3, l3, p3 = e3;
  if ("ref" in p3 && typeof t3 != "function") for (l3 in p3 = {}, e3) l3 == "ref" ? c3 = e3[l3] : p3[l3] = e3[l3];
  var s3 = { type: t3, props: p3, key: n2, ref: c3, __k: null, __: null, __b: 0, __e: null, __c: null, constructor: f3, __v: --o3, __i: -1, __u: 0 };
  return (a4 || i3) && (s3.__source = a4, s3.__self = i3), n.vnode && n.vnode(s3), s3;
}

// src/find.tsx
async function found(text2) {
  let keys = [];
  try {
    for await (let { key } of kv.range({ prefix: text2, limit: 2, pageSize: 2, keysOnly: !0 }))
      keys.push(key);
  } catch {
  }
  return keys.length === 1 && keys[0] === text2 ? address("document", { key: text2 }) : address("keys", { prefix: text2 });
}
function Find() {
  let field = _2(null);
  return y2(() => {
    let onKey = (event) => {
      let typing = event.target instanceof Element && event.target.closest("input, textarea, dialog");
      event.key === "/" && !typing && !event.ctrlKey && !event.metaKey && !event.altKey && (event.preventDefault(), field.current?.select());
    };
    return addEventListener("keydown", onKey), () => removeEventListener("keydown", onKey);
  }, []), /* @__PURE__ */ a3("search", { children: /* @__PURE__ */ a3(
    "form",
    {
      onSubmit: async (event) => {
        event.preventDefault(), go(await found(field.current?.value ?? ""));
      },
      children: /* @__PURE__ */ a3(
        "input",
        {
          ref: field,
          type: "search",
          "aria-label": "Find a document by key prefix",
          placeholder: "Find a document   /"
        }
      )
    }
  ) });
}

// src/parts.tsx
function Title({ text: text2 }) {
  return y2(() => {
    document.title = `${text2} - kvstore`;
  }, [text2]), /* @__PURE__ */ a3("h1", { tabIndex: -1, children: text2 });
}
function useFocus() {
  let element = _2(null);
  return d2(() => element.current?.focus(), []), element;
}
function Failure({ error }) {
  return /* @__PURE__ */ a3("div", { class: "failure", role: "alert", children: [
    /* @__PURE__ */ a3("p", { children: [
      /* @__PURE__ */ a3("strong", { children: error.message }),
      " ",
      /* @__PURE__ */ a3("code", { children: error.reason || error.code })
    ] }),
    /* @__PURE__ */ a3("p", { children: advice(error) })
  ] });
}
function Table({
  label,
  heads,
  children
}) {
  return (
    // biome-ignore lint/a11y: a box that scrolls needs the focus, and a name for it.
    /* @__PURE__ */ a3("div", { class: "wide", tabIndex: 0, role: "group", "aria-label": label, children: /* @__PURE__ */ a3("table", { children: [
      /* @__PURE__ */ a3("thead", { children: /* @__PURE__ */ a3("tr", { children: heads.map((head, index) => /* @__PURE__ */ a3("th", { scope: "col", children: head }, index)) }) }),
      /* @__PURE__ */ a3("tbody", { children })
    ] }) })
  );
}
function Shell({ command, argument }) {
  return /* @__PURE__ */ a3("p", { class: "shell", children: [
    "CLI equivalent:",
    " ",
    /* @__PURE__ */ a3("code", { children: [
      "kvstore ",
      command,
      " ",
      argument && quoted(argument)
    ] })
  ] });
}
function Folders({ of }) {
  if (of === "")
    return null;
  let ends = [...of.slice(0, -1).matchAll(/\//g)].map(({ index }) => index + 1);
  return /* @__PURE__ */ a3("nav", { class: "folders", "aria-label": "Folders", children: [
    /* @__PURE__ */ a3("a", { href: address("keys"), children: "All documents" }),
    ends.map((end, index) => /* @__PURE__ */ a3("a", { href: address("keys", { prefix: of.slice(0, end) }), children: visible(of.slice(ends[index - 1] ?? 0, end)) }, end))
  ] });
}
var STATES = {
  up: "up",
  down: "down",
  lost: "lost",
  draining: "draining",
  leaving: "leaving"
};
function NodeState({ node }) {
  let mood = isAway(node) ? "bad" : node.state === "up" ? "good" : "busy";
  return /* @__PURE__ */ a3("span", { class: `state ${mood}`, children: STATES[node.state] ?? node.state });
}
function NodeLink({ id }) {
  return /* @__PURE__ */ a3("a", { href: address("node", { id }), children: id });
}
function waits({ change, target, voters }) {
  return change === void 0 && target.length > 0 && [...target].sort().join() !== [...voters].sort().join();
}
function Moves({ shards }) {
  let moving = shards.filter(({ change }) => change !== void 0), waiting = shards.filter(waits).length;
  return moving.length + waiting === 0 ? null : /* @__PURE__ */ a3("section", { children: [
    /* @__PURE__ */ a3("h2", { children: "Replica moves" }),
    /* @__PURE__ */ a3("ul", { children: [
      moving.map(({ id, change }) => /* @__PURE__ */ a3("li", { children: [
        "A replica of shard ",
        id,
        " ",
        change?.from && ` leaves ${change.from}`,
        change?.from && change.to && " and",
        change?.to && ` moves to ${change.to}`,
        ": ",
        change?.step,
        ",",
        " ",
        count(100 * (change?.progress ?? 0)),
        " %",
        change?.secondsLeft !== void 0 && `, ${span(change.secondsLeft)} left`
      ] }, id)),
      waiting > 0 && /* @__PURE__ */ a3("li", { children: [
        several(waiting, "more shard"),
        " will follow."
      ] })
    ] })
  ] });
}

// src/pages/backups.tsx
function Backups({ view: { cluster } }) {
  let schedule = cluster?.settings?.backups, every = schedule?.everySeconds ?? 0;
  return /* @__PURE__ */ a3($, { children: [
    /* @__PURE__ */ a3(Title, { text: "Backups" }),
    cluster && (schedule === void 0 || every === 0) && /* @__PURE__ */ a3("p", { children: "No backups are scheduled. Use the commands below to back up now or every day." }),
    cluster && schedule && every > 0 && /* @__PURE__ */ a3("dl", { class: "pairs", children: [
      /* @__PURE__ */ a3("dt", { children: "Interval" }),
      /* @__PURE__ */ a3("dd", { children: span(every) }),
      /* @__PURE__ */ a3("dt", { children: "Latest backup" }),
      /* @__PURE__ */ a3("dd", { children: cluster.status.backupSeconds > 0 ? moment(1e3 * cluster.status.backupSeconds) : "none yet" }),
      /* @__PURE__ */ a3("dt", { children: "Retention" }),
      /* @__PURE__ */ a3("dd", { children: kept(schedule) })
    ] }),
    cluster?.status.backupTrouble && /* @__PURE__ */ a3("div", { class: "failure", role: "alert", children: /* @__PURE__ */ a3("p", { children: [
      /* @__PURE__ */ a3("strong", { children: "The last backup failed:" }),
      " ",
      cluster.status.backupTrouble
    ] }) }),
    /* @__PURE__ */ a3("p", { children: "Manual backups are not shown here. They are listed only at their destination." }),
    /* @__PURE__ */ a3(Shell, { command: "backup create", argument: "s3://BUCKET/PATH" }),
    /* @__PURE__ */ a3(Shell, { command: "backup schedule --every 24h" })
  ] });
}
function kept({ keepLast, keepHourly, keepDaily, keepWeekly }) {
  let rules = [
    keepLast > 0 && `the last ${count(keepLast)}`,
    keepHourly > 0 && `one for each of the last ${count(keepHourly)} hours`,
    keepDaily > 0 && `one for each of the last ${count(keepDaily)} days`,
    keepWeekly > 0 && `one for each of the last ${count(keepWeekly)} weeks`
  ];
  return listed(rules.filter((rule) => rule !== !1)) || "all";
}

// src/json.ts
var TOKEN = /("[^"\\]*(?:\\.[^"\\]*)*")(\s*:)?|(-?\d[\d.eE+-]*)|([a-z]+)|([{}[\],:])|(\s+)|./gsy;
function* tokens(text2) {
  for (let [all, string, colon, number, word, , space] of text2.matchAll(TOKEN))
    string !== void 0 ? (yield { kind: colon === void 0 ? "string" : "name", text: string }, colon !== void 0 && (yield { kind: "mark", text: colon })) : yield { kind: number !== void 0 ? "number" : word !== void 0 ? "word" : space !== void 0 ? "space" : "mark", text: all };
}
function indented(text2) {
  let parts = [], depth = 0, opened = !1, newLine = () => {
    parts.push(`
`, "  ".repeat(Math.min(depth, 40)));
  };
  for (let { kind, text: token } of tokens(text2)) {
    let mark = kind === "mark" ? token.trim() : "";
    kind !== "space" && (mark === "}" || mark === "]" ? (depth--, opened || newLine()) : opened && newLine(), parts.push(mark === ":" ? ": " : mark || token), opened = mark === "{" || mark === "[", opened ? depth++ : mark === "," && newLine());
  }
  return parts.join("");
}
function withLineEnds(stored, edited) {
  if (!stored.includes("\r"))
    return edited;
  let ends = stored.match(/\r\n?|\n/g) ?? [], before = stored.split(/\r\n?|\n/), after = edited.split(`
`), shorter = Math.min(before.length, after.length), grown = after.length - before.length, head = 0;
  for (; head < shorter && before[head] === after[head]; )
    head++;
  let tail = 0;
  for (; tail < shorter - head && before.at(-1 - tail) === after.at(-1 - tail); )
    tail++;
  let endOf = (line) => {
    let kept2 = line < head ? ends[line] : line >= after.length - 1 - tail ? ends[line - grown] : void 0;
    return line === after.length - 1 ? "" : kept2 ?? ends[0] ?? `
`;
  };
  return after.map((line, index) => line + endOf(index)).join("");
}
var PAIRS_MAX = 1e6;
function changes(text2, other) {
  let all = [...tokens(text2)], ours = all.filter(({ kind }) => kind !== "space").map((token) => token.text), theirs = [...tokens(other)].filter(({ kind }) => kind !== "space").map((t3) => t3.text), shorter = Math.min(ours.length, theirs.length), head = 0;
  for (; head < shorter && ours[head] === theirs[head]; )
    head++;
  let tail = 0;
  for (; tail < shorter - head && ours.at(-1 - tail) === theirs.at(-1 - tail); )
    tail++;
  let middle = ours.slice(head, ours.length - tail), kept2 = common(middle, theirs.slice(head, theirs.length - tail)), parts = [], at = -head;
  for (let { kind, text: text3 } of all) {
    let changed = kind !== "space" && at >= 0 && at < middle.length && !kept2.has(at);
    at += kind === "space" ? 0 : 1;
    let last = parts.at(-1);
    last?.changed === changed ? last.text += text3 : parts.push({ text: text3, changed });
  }
  return parts;
}
function common(left, right) {
  let kept2 = /* @__PURE__ */ new Set();
  if (left.length * right.length > PAIRS_MAX)
    return kept2;
  let width = right.length + 1, lengths = new Uint32Array((left.length + 1) * width), length = (i3, j2) => lengths[i3 * width + j2] ?? 0;
  for (let i3 = left.length - 1; i3 >= 0; i3--)
    for (let j2 = right.length - 1; j2 >= 0; j2--)
      lengths[i3 * width + j2] = left[i3] === right[j2] ? length(i3 + 1, j2 + 1) + 1 : Math.max(length(i3 + 1, j2), length(i3, j2 + 1));
  for (let i3 = 0, j2 = 0; i3 < left.length && j2 < right.length; )
    left[i3] === right[j2] ? (kept2.add(i3++), j2++) : length(i3 + 1, j2) >= length(i3, j2 + 1) ? i3++ : j2++;
  return kept2;
}

// src/value.tsx
var COLOURED_MAX = 64 * 1024, INDENTED_MAX = 256 * 1024, HEX_BYTES_MAX = 4096, HEX_LINE_BYTES = 16;
function sizeOf2({ text: text2, raw }) {
  return text2 === void 0 ? raw?.length ?? 0 : new TextEncoder().encode(text2).length;
}
function Content({ entry: { text: text2, raw } }) {
  let [exact, setExact] = s2((text2 ?? "").length > INDENTED_MAX);
  return text2 === void 0 ? /* @__PURE__ */ a3(Bytes, { data: raw ?? new Uint8Array() }) : /* @__PURE__ */ a3($, { children: [
    /* @__PURE__ */ a3("label", { class: "choice", children: [
      /* @__PURE__ */ a3(
        "input",
        {
          type: "checkbox",
          checked: exact,
          onChange: ({ currentTarget }) => setExact(currentTarget.checked)
        }
      ),
      "Show original formatting"
    ] }),
    /* @__PURE__ */ a3(Json, { text: exact ? text2 : indented(text2), label: "Document" })
  ] });
}
function Scrolled({ label, children }) {
  return (
    // biome-ignore lint/a11y: a box that scrolls needs the focus, and a name for it.
    /* @__PURE__ */ a3("pre", { class: "value", tabIndex: 0, role: "group", "aria-label": label, children })
  );
}
function Json({ text: text2, label }) {
  return /* @__PURE__ */ a3(Scrolled, { label, children: text2.length > COLOURED_MAX ? text2 : [...tokens(text2)].map(
    ({ kind, text: text3 }) => kind === "mark" || kind === "space" ? text3 : /* @__PURE__ */ a3("span", { class: kind, children: text3 })
  ) });
}
function Bytes({ data }) {
  let lines = [];
  for (let at = 0; at < Math.min(data.length, HEX_BYTES_MAX); at += HEX_LINE_BYTES) {
    let part = [...data.subarray(at, at + HEX_LINE_BYTES)], numbers = part.map((byte) => byte.toString(16).padStart(2, "0")).join(" "), characters = part.map((byte) => byte > 31 && byte < 127 ? String.fromCharCode(byte) : "·").join("");
    lines.push(
      `${at.toString(16).padStart(6, "0")}  ${numbers.padEnd(3 * HEX_LINE_BYTES)} ${characters}`
    );
  }
  return /* @__PURE__ */ a3($, { children: [
    /* @__PURE__ */ a3("p", { children: [
      "These are raw bytes, not JSON.",
      " ",
      data.length > HEX_BYTES_MAX && `The first ${bytes(HEX_BYTES_MAX)} are shown.`
    ] }),
    /* @__PURE__ */ a3(Scrolled, { label: "Raw bytes", children: lines.join(`
`) })
  ] });
}

// src/editor.tsx
var drafts = /* @__PURE__ */ new Map();
addEventListener("beforeunload", (event) => {
  drafts.size > 0 && event.preventDefault();
});
function begin(key, base) {
  let expires = base?.ttl === void 0 ? "" : shortSpan(base.ttl);
  return { base, read: Date.now(), key, text: base?.text ?? "", expires };
}
function lifetimeOf({ base, read: read2, expires }, lease) {
  if (expires.trim() === "")
    return lease === void 0 ? {} : { lease };
  let ttl = seconds(expires);
  if (ttl === void 0 || ttl === 0)
    throw new KvError(
      "invalid-argument",
      "INVALID_ARGUMENT",
      "INVALID_TTL",
      `"${expires}" is not a valid duration.`
    );
  return { ttl: base?.ttl !== void 0 && expires === shortSpan(base.ttl) ? Math.max(1, ttl - Math.floor((Date.now() - read2) / 1e3)) : ttl };
}
function randomId2() {
  return [...crypto.getRandomValues(new Uint32Array(4))].map((part) => part.toString(16)).join("-");
}
function Editor({ name, base, done, folder = "" }) {
  let draft = _2(drafts.get(name) ?? begin(name || folder, base)).current, [, redraw] = s2(0), [saving, setSaving] = s2(!1), [failure, setFailure] = s2(), [other, setOther] = s2(), lease = (other?.entry ?? draft.base)?.lease, attempt = _2(void 0), form = _2(null), first = useFocus();
  d2(() => {
    let caret = name === "" ? draft.key.length : 0;
    first.current?.setSelectionRange(caret, caret);
  }, []);
  let change = (part) => {
    Object.assign(draft, part), drafts.set(name, draft), redraw((last) => last + 1);
  }, close = (version2) => {
    drafts.delete(name), form.current && done(version2, draft.key);
  }, write = () => {
    let { key, text: text2, expires } = draft, last = attempt.current;
    if (last?.key === key && last.text === text2 && last.expires === expires)
      return last;
    let ifVersion = (other ? other.entry : draft.base)?.version ?? 0n;
    return {
      key,
      text: text2,
      expires,
      options: { ...lifetimeOf(draft, lease), ifVersion, requestId: randomId2() }
    };
  }, save = async () => {
    if (!saving) {
      setSaving(!0), setFailure(void 0);
      try {
        attempt.current = write();
        let version2 = await kv.putText(
          draft.key,
          withLineEnds(draft.base?.text ?? "", draft.text),
          attempt.current.options
        );
        close(version2);
        return;
      } catch (thrown) {
        let error = errorOf(thrown);
        error.kind !== "outcome-unknown" && (attempt.current = void 0), error.kind === "version-mismatch" ? await kv.get(draft.key).then(
          (entry) => setOther({ entry }),
          (again) => setFailure(errorOf(again))
        ) : setFailure(error);
      }
      setSaving(!1);
    }
  };
  return /* @__PURE__ */ a3(
    "form",
    {
      ref: form,
      class: "editor",
      onKeyDown: (event) => {
        (event.ctrlKey || event.metaKey) && (event.key === "s" || event.key === "Enter") && (event.preventDefault(), save());
      },
      onSubmit: (event) => {
        event.preventDefault(), save();
      },
      children: [
        name === "" && /* @__PURE__ */ a3("label", { children: [
          "Key",
          /* @__PURE__ */ a3(
            "input",
            {
              ref: first,
              required: !0,
              readOnly: saving,
              value: draft.key,
              onInput: ({ currentTarget }) => {
                change({ key: currentTarget.value }), setOther(void 0);
              }
            }
          )
        ] }),
        other && /* @__PURE__ */ a3(Conflict, { entry: other.entry, mine: draft.text, isNew: draft.base === void 0 }),
        /* @__PURE__ */ a3("label", { children: [
          other ? "Your text" : "Document, as JSON",
          /* @__PURE__ */ a3(
            "textarea",
            {
              ref: name === "" ? null : first,
              rows: 16,
              readOnly: saving,
              spellcheck: !1,
              autocomplete: "off",
              value: draft.text,
              onInput: ({ currentTarget }) => change({ text: currentTarget.value })
            }
          )
        ] }),
        /* @__PURE__ */ a3("label", { children: [
          "Expires in",
          /* @__PURE__ */ a3(
            "input",
            {
              class: "short",
              readOnly: saving,
              placeholder: lease === void 0 ? "never" : "with its lease",
              value: draft.expires,
              "aria-describedby": "times",
              onInput: ({ currentTarget }) => change({ expires: currentTarget.value })
            }
          ),
          /* @__PURE__ */ a3("small", { id: "times", children: [
            "for example 90s, 10m, 2h or 7d; leave empty",
            " ",
            lease === void 0 ? "for no expiry" : "to keep the lease"
          ] })
        ] }),
        failure && /* @__PURE__ */ a3(Failure, { error: failure }),
        /* @__PURE__ */ a3("p", { class: "actions", children: [
          /* @__PURE__ */ a3("button", { type: "submit", class: "main", disabled: saving, children: saving ? "Saving…" : other ? "Overwrite with your text" : "Save" }),
          /* @__PURE__ */ a3("button", { type: "button", onClick: () => close(), children: other ? "Discard your text" : "Cancel" }),
          /* @__PURE__ */ a3("button", { type: "button", onClick: () => change({ text: indented(draft.text) }), children: "Indent" }),
          /* @__PURE__ */ a3("small", { children: "Ctrl+S saves" })
        ] })
      ]
    }
  );
}
function Conflict({
  entry,
  mine,
  isNew
}) {
  let heading = _2(null);
  return d2(() => heading.current?.focus(), [entry]), entry === void 0 ? /* @__PURE__ */ a3("section", { class: "conflict", children: [
    /* @__PURE__ */ a3("h2", { ref: heading, tabIndex: -1, children: "This document was deleted while you were editing it" }),
    /* @__PURE__ */ a3("p", { children: "Save your text to create it again, or discard your text." })
  ] }) : /* @__PURE__ */ a3("section", { class: "conflict", children: [
    /* @__PURE__ */ a3("h2", { ref: heading, tabIndex: -1, children: isNew ? "A document with this key already exists" : "This document changed while you were editing it" }),
    /* @__PURE__ */ a3("p", { children: "Nothing was overwritten. Parts that are missing from your text are highlighted. Edit your text if needed, then overwrite or discard." }),
    /* @__PURE__ */ a3("h3", { children: [
      "Stored now (version ",
      `${entry.version}`,
      ")"
    ] }),
    entry.raw ? /* @__PURE__ */ a3(Bytes, { data: entry.raw }) : /* @__PURE__ */ a3(Scrolled, { label: "Stored now", children: changes(entry.text ?? "", mine).map(
      ({ text: text2, changed }) => changed ? /* @__PURE__ */ a3("mark", { children: text2 }) : text2
    ) })
  ] });
}

// src/load.ts
var PAUSE_MS2 = 2e3;
function useLoaded(load) {
  let [state, setState] = s2({}), [round, setRound] = s2(0);
  return y2(() => {
    let stop = new AbortController(), timer, show = (value) => {
      stop.signal.aborted || setState({ value });
    };
    return load(stop.signal, show).then(show, (thrown) => {
      if (stop.signal.aborted)
        return;
      let failure = errorOf(thrown);
      setState((last) => ({ ...last, failure })), passes(failure) && (timer = setTimeout(() => setRound((last) => last + 1), PAUSE_MS2));
    }), () => {
      stop.abort(), clearTimeout(timer);
    };
  }, [round]), { value: state.value, failure: state.failure, again: () => setRound((last) => last + 1) };
}

// src/counts.ts
function countsOf(listed2, counted) {
  return counted?.length === listed2.length ? counted : listed2;
}
function totalOf(counts) {
  return {
    keys: counts.reduce((sum, { keys }) => sum + keys, 0),
    bytes: counts.reduce((sum, { bytes: bytes2 }) => sum + bytes2, 0),
    exact: counts.every(({ exact }) => exact)
  };
}
function about({ exact }) {
  return exact ? "" : "about ";
}

// src/shard.ts
var PRIME_1 = 0x9e3779b185ebca87n, PRIME_2 = 0xc2b2ae3d27d4eb4fn, PRIME_3 = 0x165667b19e3779f9n, PRIME_4 = 0x85ebca77c2b2ae63n, PRIME_5 = 0x27d4eb2f165667c5n;
var u64 = (value) => BigInt.asUintN(64, value), rotated = (value, by) => u64(value << by | value >> 64n - by), mixed = (lane, input) => u64(rotated(u64(lane + input * PRIME_2), 31n) * PRIME_1);
function xxh64(text2) {
  let data = new TextEncoder().encode(text2), view = new DataView(data.buffer, data.byteOffset, data.length), at = 0, hash = PRIME_5;
  if (data.length >= 32) {
    let lanes = [u64(PRIME_1 + PRIME_2), PRIME_2, 0n, u64(-PRIME_1)];
    for (; at + 32 <= data.length; at += 32)
      lanes.forEach((lane, index) => {
        lanes[index] = mixed(lane, view.getBigUint64(at + 8 * index, !0));
      });
    hash = lanes.reduce(
      (sum, lane, index) => u64(sum + rotated(lane, [1n, 7n, 12n, 18n][index])),
      0n
    ), hash = lanes.reduce((sum, lane) => u64((sum ^ mixed(0n, lane)) * PRIME_1 + PRIME_4), hash);
  }
  for (hash = u64(hash + BigInt(data.length)); at + 8 <= data.length; at += 8)
    hash = u64(rotated(hash ^ mixed(0n, view.getBigUint64(at, !0)), 27n) * PRIME_1 + PRIME_4);
  for (at + 4 <= data.length && (hash = u64(
    rotated(hash ^ u64(BigInt(view.getUint32(at, !0)) * PRIME_1), 23n) * PRIME_2 + PRIME_3
  ), at += 4); at < data.length; at++)
    hash = u64(rotated(hash ^ u64(BigInt(view.getUint8(at)) * PRIME_5), 11n) * PRIME_1);
  return hash = u64((hash ^ hash >> 33n) * PRIME_2), hash = u64((hash ^ hash >> 29n) * PRIME_3), hash ^ hash >> 32n;
}
function shardOf(key, shards) {
  return Number(xxh64(key) * BigInt(shards) >> 64n);
}

// src/observed.ts
var PAUSE_MS3 = 2e3, TIMEOUT_MS3 = 3e3;
function useObserved() {
  return usePolled((signal) => admin.observe({}, { signal, timeoutMs: TIMEOUT_MS3 }));
}
function useCounts(listed2) {
  let stats = usePolled(
    async () => JSON.parse(await read("api/v1/kv/stats", AbortSignal.timeout(TIMEOUT_MS3)))
  );
  return countsOf(listed2, stats?.shards);
}
function useShardOf(key) {
  let layout = usePolled(
    async () => JSON.parse(await read("api/v1/ring", AbortSignal.timeout(TIMEOUT_MS3)))
  ), rule = layout?.keyGroups, group = rule ? key.split(rule.delimiter, rule.segments).join(rule.delimiter) : key;
  return layout?.shards ? shardOf(group, layout.shards) : void 0;
}
function usePolled(load) {
  let [observed, setObserved] = s2();
  return y2(() => {
    let stop = new AbortController(), timer, look = async () => {
      if (!document.hidden) {
        let answer = await load(stop.signal).catch(() => {
        });
        stop.signal.aborted || setObserved(answer);
      }
      stop.signal.aborted || (timer = setTimeout(look, PAUSE_MS3));
    };
    return look(), () => {
      stop.abort(), clearTimeout(timer);
    };
  }, []), observed;
}

// src/pages/document.tsx
var LOOK_MS = 3e3;
function Document({ route, view }) {
  let key = route.field("key"), [editing, setEditing] = s2(drafts.has(key)), [deleting, setDeleting] = s2(!1), [saved, setSaved] = s2(""), { value, failure, again } = useLoaded(async (signal) => ({
    entry: await kv.get(key, { signal })
  })), entry = value?.entry;
  useChanges(entry, !editing && !deleting, again);
  let done = (version2) => {
    setEditing(!1), setSaved(version2 === void 0 ? "" : `Saved as version ${version2}.`), again(), document.querySelector("h1")?.focus();
  };
  return /* @__PURE__ */ a3($, { children: [
    /* @__PURE__ */ a3(Folders, { of: key }),
    /* @__PURE__ */ a3(Title, { text: visible(key) }),
    failure && /* @__PURE__ */ a3(Failure, { error: failure }),
    value === void 0 && failure === void 0 && /* @__PURE__ */ a3("p", { children: "Loading…" }),
    entry && /* @__PURE__ */ a3(Facts, { entry, cluster: view.cluster }),
    /* @__PURE__ */ a3("p", { role: "status", children: saved }),
    editing && (value !== void 0 || drafts.has(key)) ? /* @__PURE__ */ a3(Editor, { name: key, base: entry, done }) : /* @__PURE__ */ a3($, { children: [
      entry && /* @__PURE__ */ a3($, { children: [
        /* @__PURE__ */ a3("p", { class: "actions", children: [
          entry.text !== void 0 && /* @__PURE__ */ a3("button", { type: "button", class: "main", onClick: () => setEditing(!0), children: "Edit" }),
          /* @__PURE__ */ a3("button", { type: "button", onClick: () => setDeleting(!0), children: "Delete…" })
        ] }),
        /* @__PURE__ */ a3(Content, { entry }),
        deleting && /* @__PURE__ */ a3(Deletion, { entry, close: () => setDeleting(!1), again })
      ] }),
      value !== void 0 && entry === void 0 && /* @__PURE__ */ a3("p", { children: [
        "There is no document under this key. ",
        /* @__PURE__ */ a3("a", { href: address("new", { key }), children: "Create one" })
      ] })
    ] }),
    /* @__PURE__ */ a3(Shell, { command: "get", argument: key })
  ] });
}
function useChanges(entry, shown, changed) {
  y2(() => {
    let look = async () => {
      if (entry === void 0 || !shown || document.hidden)
        return;
      let { key, version: version2 } = entry, first = await kv.range({ prefix: key, limit: 1, pageSize: 1, keysOnly: !0 }).next();
      (first.value?.key !== key || first.value.version !== version2) && changed();
    }, timer = setInterval(() => {
      look().catch(() => {
      });
    }, LOOK_MS);
    return () => clearInterval(timer);
  }, [entry, shown]);
}
function expiryOf({ ttl, lease }) {
  return lease !== void 0 ? `Expires with lease ${lease}` : ttl === void 0 ? "Does not expire" : `Expires in ${span(ttl)}`;
}
function Facts({ entry, cluster }) {
  let number = useShardOf(entry.key), shard = number === void 0 ? void 0 : cluster?.shards[number];
  return /* @__PURE__ */ a3("ul", { class: "facts", children: [
    shard && /* @__PURE__ */ a3("li", { children: [
      "In ",
      /* @__PURE__ */ a3("a", { href: address("shards", { shard: `${shard.id}` }), children: [
        "shard ",
        shard.id
      ] }),
      ", led by",
      " ",
      shard.leader ? /* @__PURE__ */ a3("a", { href: address("node", { id: shard.leader }), children: shard.leader }) : "no node now"
    ] }),
    /* @__PURE__ */ a3("li", { children: [
      "Version ",
      `${entry.version}`
    ] }),
    /* @__PURE__ */ a3("li", { children: bytes(sizeOf2(entry)) }),
    /* @__PURE__ */ a3("li", { children: expiryOf(entry) })
  ] });
}
function Deletion({ entry, close, again }) {
  let [failure, setFailure] = s2(), dialog = _2(null);
  d2(() => dialog.current?.showModal(), []);
  let remove = async () => {
    try {
      if (await kv.delete(entry.key, { ifVersion: entry.version }), dialog.current) {
        let prefix = entry.key.slice(0, entry.key.lastIndexOf("/") + 1);
        go(address("keys", { prefix }), !0);
      }
    } catch (thrown) {
      let error = errorOf(thrown);
      setFailure(error), error.kind === "version-mismatch" && again();
    }
  };
  return /* @__PURE__ */ a3("dialog", { ref: dialog, onClose: close, "aria-labelledby": "deletion", children: [
    /* @__PURE__ */ a3("h2", { id: "deletion", children: [
      "Delete ",
      visible(entry.key),
      "?"
    ] }),
    failure?.kind === "version-mismatch" ? /* @__PURE__ */ a3("p", { role: "alert", children: "The document has changed, so it was not deleted. The page now shows the new text." }) : /* @__PURE__ */ a3("p", { children: "This cannot be undone." }),
    failure && failure.kind !== "version-mismatch" && /* @__PURE__ */ a3(Failure, { error: failure }),
    /* @__PURE__ */ a3("p", { class: "actions", children: [
      /* @__PURE__ */ a3("button", { type: "button", onClick: () => dialog.current?.close(), children: "Keep it" }),
      /* @__PURE__ */ a3("button", { type: "button", class: "danger", onClick: remove, children: "Delete it" })
    ] })
  ] });
}

// src/listing.ts
function folderOf(key, { prefix, flat }) {
  let slash = flat ? -1 : key.indexOf("/", prefix.length);
  return key.slice(0, slash + 1);
}
function behind(folder) {
  return `${folder.slice(0, -1)}0`;
}
async function list(read2, request, show) {
  let rows = [], last = request.after, limit = 102;
  for (; ; ) {
    let inFolder = last !== "" && folderOf(last, request) === last, keys = await read2(inFolder ? behind(last) : last, limit), known = rows.length;
    for (let key of keys) {
      let folder = folderOf(key.key, request), name = folder || key.key;
      if (name !== last) {
        if (rows.length === 100)
          return { rows, next: last };
        rows.push(folder ? { folder } : { key }), last = name;
      }
    }
    if (keys.length < limit)
      return { rows, next: "" };
    show([...rows]), limit = Math.min(Math.max(2 * (rows.length - known), 2), 102);
  }
}

// src/pages/keys.tsx
function reader(prefix, signal) {
  return async (start, limit) => {
    let keys = [];
    for await (let entry of kv.range({
      prefix,
      start,
      limit,
      pageSize: limit,
      keysOnly: !0,
      signal
    }))
      keys.push(entry);
    return keys;
  };
}
function Keys({ route }) {
  let [prefix, after, flat] = ["prefix", "after", "flat"].map(route.field), request = { prefix, after, flat: flat !== "" }, { value, failure } = useLoaded(
    (signal, show) => list(reader(prefix, signal), request, (rows) => show({ rows }))
  ), whole = prefix === "" || prefix.endsWith("/");
  return /* @__PURE__ */ a3($, { children: [
    /* @__PURE__ */ a3(Folders, { of: prefix }),
    /* @__PURE__ */ a3(Title, { text: prefix === "" ? "All documents" : visible(prefix) + (whole ? "" : "…") }),
    /* @__PURE__ */ a3("p", { class: "actions", children: [
      /* @__PURE__ */ a3("a", { class: "button", href: address("new", { key: prefix }), children: "New document" }),
      /* @__PURE__ */ a3("a", { class: "button", href: address("keys", { prefix, flat: flat === "" ? "yes" : "" }), children: flat === "" ? "Flat view" : "Folder view" })
    ] }),
    failure && /* @__PURE__ */ a3(Failure, { error: failure }),
    value === void 0 && failure === void 0 && /* @__PURE__ */ a3("p", { children: "Loading…" }),
    value?.rows.length === 0 && /* @__PURE__ */ a3("p", { children: prefix === "" ? "Nothing is stored yet." : "No keys have this prefix." }),
    /* @__PURE__ */ a3("ul", { class: "rows", children: value?.rows.map((row) => /* @__PURE__ */ a3(
      Line,
      {
        row,
        prefix
      },
      "folder" in row ? `in ${row.folder}` : row.key.key
    )) }),
    /* @__PURE__ */ a3("p", { class: "actions", children: [
      after !== "" && /* @__PURE__ */ a3("a", { href: address("keys", { prefix, flat }), children: "First page" }),
      value?.next && /* @__PURE__ */ a3("a", { href: address("keys", { prefix, flat, after: value.next }), children: "Next page" })
    ] }),
    /* @__PURE__ */ a3(Shell, { command: `scan --limit ${100}${prefix && " --prefix"}`, argument: prefix })
  ] });
}
function Line({ row, prefix }) {
  let start = prefix.lastIndexOf("/") + 1;
  if ("folder" in row)
    return /* @__PURE__ */ a3("li", { children: /* @__PURE__ */ a3("a", { class: "folder", href: address("keys", { prefix: row.folder }), children: visible(row.folder.slice(start)) }) });
  let { key, ttl } = row.key;
  return /* @__PURE__ */ a3("li", { children: [
    /* @__PURE__ */ a3("a", { href: address("document", { key }), children: visible(key.slice(start) || key) }),
    ttl !== void 0 && /* @__PURE__ */ a3("small", { children: [
      "expires in ",
      span(ttl)
    ] })
  ] });
}

// src/pages/new.tsx
function New({ route }) {
  let folder = route.field("key");
  return /* @__PURE__ */ a3($, { children: [
    /* @__PURE__ */ a3(Folders, { of: folder }),
    /* @__PURE__ */ a3(Title, { text: "New document" }),
    /* @__PURE__ */ a3(Editor, { name: "", base: void 0, folder, done: (version2, key) => go(
      version2 === void 0 ? address("keys", { prefix: folder }) : address("document", { key }),
      !0
    ) })
  ] });
}

// src/figures.ts
var PATH = `actuator/prometheus?includedNames=${[
  "kvstore_operations_total",
  "kvstore_operation_duration_seconds",
  "kvstore_wal_fsync_duration_seconds"
].join()}`;
function sampleOf(text2) {
  let lines = text2.split(`
`).filter((line) => line !== "" && !line.startsWith("#"));
  return new Map(
    lines.map((line) => [
      line.slice(0, line.lastIndexOf(" ")),
      Number(line.slice(line.lastIndexOf(" ") + 1))
    ])
  );
}
function growth(series, now, before) {
  let value = now.get(series) ?? 0, start = before.get(series) ?? 0;
  return value < start ? value : value - start;
}
function slowest(name, labels, now, before) {
  let start = `${name}_bucket{${labels}le="`, buckets = [...now.keys()].filter((series) => series.startsWith(start)), grown = buckets.map((series) => growth(series, now, before)), all = Math.max(0, ...grown), bound = buckets[grown.findIndex((events) => events >= 0.99 * all)];
  return all === 0 || bound === void 0 ? void 0 : Number(bound.slice(start.length, -2).replace("+Inf", "Infinity"));
}

// src/pages/node.tsx
var PAUSE_MS4 = 2e3, SAMPLES_MAX = 6;
function NodePage({ route, view: { cluster } }) {
  if (cluster === void 0)
    return /* @__PURE__ */ a3(Title, { text: "Node" });
  let { nodes, status } = cluster, id = route.field("id") || status.node, node = nodes.find((node2) => node2.id === id);
  return /* @__PURE__ */ a3($, { children: [
    nodes.length > 1 && /* @__PURE__ */ a3("nav", { class: "tabs", "aria-label": "Nodes", children: nodes.map((other) => /* @__PURE__ */ a3(
      "a",
      {
        href: address("node", { id: other.id }),
        "aria-current": other.id === id ? "page" : void 0,
        children: other.id
      },
      other.id
    )) }),
    /* @__PURE__ */ a3(Title, { text: `Node ${id}` }),
    node === void 0 ? /* @__PURE__ */ a3("p", { children: "The cluster has no node with this id." }) : /* @__PURE__ */ a3("p", { children: [
      /* @__PURE__ */ a3(NodeState, { node }),
      " ",
      node.detail,
      " at ",
      node.address
    ] }),
    /* @__PURE__ */ a3(Places, { id, cluster }),
    id === status.node ? /* @__PURE__ */ a3(Inside, { status }) : node && /* @__PURE__ */ a3("p", { children: [
      "Open the console on ",
      id,
      " to see its disk, memory, latency and settings. This console is served by ",
      status.node,
      "."
    ] }),
    /* @__PURE__ */ a3(Shell, { command: "node list" })
  ] });
}
function Places({ id, cluster: { shards } }) {
  let leads = shards.filter(({ leader }) => leader === id), copies = shards.filter(({ leader, replicas }) => leader !== id && replicas.includes(id));
  return /* @__PURE__ */ a3("dl", { class: "pairs", children: [
    /* @__PURE__ */ a3("dt", { children: "Leader of shards" }),
    /* @__PURE__ */ a3("dd", { children: /* @__PURE__ */ a3(ShardLinks, { shards: leads }) }),
    /* @__PURE__ */ a3("dt", { children: "Follower of shards" }),
    /* @__PURE__ */ a3("dd", { children: /* @__PURE__ */ a3(ShardLinks, { shards: copies }) })
  ] });
}
function ShardLinks({ shards }) {
  return shards.length === 0 ? /* @__PURE__ */ a3($, { children: "none" }) : /* @__PURE__ */ a3("span", { class: "numbers", children: shards.map(({ id }) => /* @__PURE__ */ a3("a", { href: address("shards", { shard: `${id}` }), children: id }, id)) });
}
function Inside({ status }) {
  let disk = useLoaded(async (signal) => {
    let { details } = JSON.parse(await read("actuator/health/diskSpace", signal));
    return details?.free;
  });
  return /* @__PURE__ */ a3($, { children: [
    /* @__PURE__ */ a3("dl", { class: "pairs", children: [
      /* @__PURE__ */ a3("dt", { children: "Uptime" }),
      /* @__PURE__ */ a3("dd", { children: span(status.uptimeSeconds) }),
      /* @__PURE__ */ a3("dt", { children: "Version" }),
      /* @__PURE__ */ a3("dd", { children: status.version }),
      /* @__PURE__ */ a3("dt", { children: "Storage engine" }),
      /* @__PURE__ */ a3("dd", { children: status.engine }),
      /* @__PURE__ */ a3("dt", { children: "On disk" }),
      /* @__PURE__ */ a3("dd", { children: [
        bytes(status.diskBytes),
        disk.value !== void 0 && `, ${bytes(disk.value)} free`
      ] }),
      /* @__PURE__ */ a3("dt", { children: "In memory" }),
      /* @__PURE__ */ a3("dd", { children: bytes(status.memoryBytes) })
    ] }),
    /* @__PURE__ */ a3(Speed, {}),
    /* @__PURE__ */ a3("details", { children: [
      /* @__PURE__ */ a3("summary", { children: "Storage engine statistics" }),
      /* @__PURE__ */ a3("dl", { class: "pairs", children: Object.entries(status.engineFigures).sort(([left], [right]) => left.localeCompare(right)).map(([name, value]) => [
        /* @__PURE__ */ a3("dt", { children: name.replaceAll("_", " ") }, name),
        /* @__PURE__ */ a3("dd", { children: count(value) }, `${name}=`)
      ]) })
    ] }),
    /* @__PURE__ */ a3(Settings, {})
  ] });
}
function useSamples() {
  let [samples, setSamples] = s2([]);
  return y2(() => {
    let stop = new AbortController(), timer, take = async () => {
      let text2 = document.hidden ? "" : await read(PATH, stop.signal).catch(() => "");
      text2 !== "" && setSamples((last) => [...last, sampleOf(text2)].slice(-SAMPLES_MAX)), stop.signal.aborted || (timer = setTimeout(take, PAUSE_MS4));
    };
    return take(), () => {
      stop.abort(), clearTimeout(timer);
    };
  }, []), samples;
}
function Speed() {
  let samples = useSamples(), [before, now] = [samples[0], samples.at(-1)];
  if (before === void 0 || now === void 0)
    return null;
  let within = (samples.length - 1) * PAUSE_MS4 / 1e3, operations = [
    ...new Set(
      [...now.keys()].map((series) => /^kvstore_operations_total\{op="(\w+)"/.exec(series)?.[1])
    )
  ], total = (op, outcome) => `kvstore_operations_total{op="${op}",outcome="${outcome}"}`, time = (name, labels) => {
    let seconds2 = slowest(name, labels, now, before);
    return seconds2 === void 0 ? "-" : `${count(seconds2 * 1e3)} ms`;
  };
  return /* @__PURE__ */ a3("section", { children: [
    /* @__PURE__ */ a3("h2", { children: "Calls in the last ten seconds" }),
    /* @__PURE__ */ a3(
      Table,
      {
        label: "Calls",
        heads: ["Operation", "Calls/s", "p99 latency", "Failed", "Total since start"],
        children: operations.map(
          (op) => op !== void 0 && /* @__PURE__ */ a3("tr", { children: [
            /* @__PURE__ */ a3("th", { scope: "row", children: op.replaceAll("_", " ") }),
            /* @__PURE__ */ a3("td", { children: within === 0 ? "-" : count(growth(total(op, "ok"), now, before) / within) }),
            /* @__PURE__ */ a3("td", { children: time("kvstore_operation_duration_seconds", `op="${op}",`) }),
            /* @__PURE__ */ a3("td", { children: count(growth(total(op, "error"), now, before)) }),
            /* @__PURE__ */ a3("td", { children: count(now.get(total(op, "ok")) ?? 0) })
          ] }, op)
        )
      }
    ),
    /* @__PURE__ */ a3("p", { children: [
      "Write-ahead log sync latency (p99): ",
      time("kvstore_wal_fsync_duration_seconds", ""),
      "."
    ] })
  ] });
}
function Settings() {
  let { value, failure } = useLoaded(
    async (signal) => (await admin.getConfig({}, { signal })).values
  );
  return /* @__PURE__ */ a3("details", { children: [
    /* @__PURE__ */ a3("summary", { children: "Settings" }),
    failure && /* @__PURE__ */ a3(Failure, { error: failure }),
    /* @__PURE__ */ a3(Table, { label: "Settings", heads: ["Name", "Value", "Source"], children: value?.map(({ key, value: value2, origin }) => /* @__PURE__ */ a3("tr", { children: [
      /* @__PURE__ */ a3("th", { scope: "row", children: key }),
      /* @__PURE__ */ a3("td", { children: value2 }),
      /* @__PURE__ */ a3("td", { children: origin })
    ] }, key)) })
  ] });
}

// src/pages/overview.tsx
var MARKS = { well: "✓", weak: "!", broken: "✕" };
function Overview({ view: { cluster, verdict, since, failure, heard } }) {
  let observed = useObserved();
  return cluster === void 0 || verdict === void 0 ? /* @__PURE__ */ a3(Title, { text: "Loading…" }) : /* @__PURE__ */ a3($, { children: [
    failure ? /* @__PURE__ */ a3(Title, { text: `The cluster at ${clock(heard)}` }) : /* @__PURE__ */ a3(Card, { verdict: withAlarms(verdict, observed?.alarms ?? []), since }),
    /* @__PURE__ */ a3(Figures, { cluster }),
    /* @__PURE__ */ a3(Nodes, { cluster, figures: observed?.nodes ?? [] }),
    /* @__PURE__ */ a3(Hints, { alarms: observed?.alarms ?? [] }),
    /* @__PURE__ */ a3(Moves, { shards: cluster.shards }),
    /* @__PURE__ */ a3(Shell, { command: "node list" })
  ] });
}
function Card({ verdict, since }) {
  let { state, sentence: sentence2, outlook: outlook2, problems } = verdict;
  return /* @__PURE__ */ a3("section", { class: `verdict ${state}`, children: [
    /* @__PURE__ */ a3("span", { class: "mark", "aria-hidden": "true", children: MARKS[state] }),
    /* @__PURE__ */ a3("div", { children: [
      /* @__PURE__ */ a3(Title, { text: sentence2 }),
      /* @__PURE__ */ a3("p", { children: outlook2 }),
      problems.length > 0 && /* @__PURE__ */ a3("ul", { children: problems.map(({ id, what, todo }) => /* @__PURE__ */ a3("li", { children: [
        /* @__PURE__ */ a3("strong", { children: what }),
        " ",
        /* @__PURE__ */ a3(Begun, { since: since.get(id) }),
        /* @__PURE__ */ a3("br", {}),
        todo
      ] }, id)) })
    ] })
  ] });
}
function Hints({ alarms }) {
  let hints = alarms.filter(({ severity }) => severity !== "page").map(alarmProblem);
  return hints.length === 0 ? null : /* @__PURE__ */ a3("section", { children: [
    /* @__PURE__ */ a3("h2", { children: "Warnings" }),
    /* @__PURE__ */ a3("ul", { children: hints.map(({ id, what, todo }) => /* @__PURE__ */ a3("li", { children: [
      /* @__PURE__ */ a3("strong", { children: what }),
      " ",
      todo
    ] }, id)) })
  ] });
}
function Begun({ since }) {
  return /* @__PURE__ */ a3($, { children: since && `Since ${since.before ? "before " : ""}${clock(since.at)}.` });
}
function Figures({ cluster: { nodes, shards } }) {
  let total = totalOf(useCounts(shards));
  return /* @__PURE__ */ a3("dl", { class: "figures", children: [
    /* @__PURE__ */ a3("div", { children: [
      /* @__PURE__ */ a3("dt", { children: "Documents" }),
      /* @__PURE__ */ a3("dd", { children: about(total) + count(total.keys) })
    ] }),
    /* @__PURE__ */ a3("div", { children: [
      /* @__PURE__ */ a3("dt", { children: "Data" }),
      /* @__PURE__ */ a3("dd", { children: about(total) + bytes(total.bytes) })
    ] }),
    /* @__PURE__ */ a3("div", { children: [
      /* @__PURE__ */ a3("dt", { children: "Nodes" }),
      /* @__PURE__ */ a3("dd", { children: nodes.length })
    ] }),
    /* @__PURE__ */ a3("div", { children: [
      /* @__PURE__ */ a3("dt", { children: "Shards" }),
      /* @__PURE__ */ a3("dd", { children: shards.length })
    ] })
  ] });
}
function Nodes({ cluster: { nodes }, figures }) {
  let zones = new Set(nodes.map(({ zone }) => zone));
  return /* @__PURE__ */ a3("section", { children: [
    /* @__PURE__ */ a3("h2", { children: "Nodes" }),
    /* @__PURE__ */ a3(
      Table,
      {
        label: "Nodes",
        heads: [
          "Node",
          "State",
          "Leader of",
          "Replica of",
          "Calls/s",
          "p99 latency",
          "Disk free",
          ...zones.size > 1 ? ["Zone"] : [],
          "Address"
        ],
        children: nodes.map((node) => /* @__PURE__ */ a3("tr", { children: [
          /* @__PURE__ */ a3("th", { scope: "row", children: /* @__PURE__ */ a3(NodeLink, { id: node.id }) }),
          /* @__PURE__ */ a3("td", { children: [
            /* @__PURE__ */ a3(NodeState, { node }),
            " ",
            node.detail && /* @__PURE__ */ a3("small", { children: node.detail })
          ] }),
          /* @__PURE__ */ a3("td", { children: several(node.leaders, "shard") }),
          /* @__PURE__ */ a3("td", { children: several(node.replicas, "shard") }),
          /* @__PURE__ */ a3(Now, { figures: figures.find(({ id }) => id === node.id) }),
          zones.size > 1 && /* @__PURE__ */ a3("td", { children: node.zone }),
          /* @__PURE__ */ a3("td", { children: node.address })
        ] }, node.id))
      }
    )
  ] });
}
function Now({ figures }) {
  let { calls, p99Seconds, diskFreeBytes, diskTotalBytes } = figures ?? {};
  return /* @__PURE__ */ a3($, { children: [
    /* @__PURE__ */ a3("td", { children: calls === void 0 ? "" : count(calls) }),
    /* @__PURE__ */ a3("td", { children: p99Seconds === void 0 ? "" : duration(p99Seconds) }),
    /* @__PURE__ */ a3("td", { children: diskTotalBytes ? bytes(diskFreeBytes ?? 0) : "" })
  ] });
}

// src/pages/shards.tsx
var ROWS_MAX2 = 128;
function Shards({ route, view: { cluster } }) {
  let counts = useCounts(cluster?.shards ?? []);
  if (cluster === void 0)
    return /* @__PURE__ */ a3(Title, { text: "Shards" });
  let { shards, nodes } = cluster, chosen = route.field("shard") === "" ? -1 : Number(route.field("shard")), from = Number(route.field("from")) || Math.max(0, Math.floor(chosen / ROWS_MAX2) * ROWS_MAX2);
  return /* @__PURE__ */ a3($, { children: [
    /* @__PURE__ */ a3(Title, { text: "Shards" }),
    /* @__PURE__ */ a3("p", { children: "Each document is in one shard. Each shard has one leader, and its other replicas are followers." }),
    /* @__PURE__ */ a3(Moves, { shards }),
    /* @__PURE__ */ a3(
      Table,
      {
        label: "Shards",
        heads: [
          "Shard",
          "Leader",
          ...nodes.map((node) => /* @__PURE__ */ a3($, { children: [
            node.id,
            " ",
            isAway(node) && /* @__PURE__ */ a3("span", { class: "state bad", children: "down" })
          ] })),
          "Documents",
          "Size"
        ],
        children: shards.slice(from, from + ROWS_MAX2).map((shard) => /* @__PURE__ */ a3(
          Line2,
          {
            shard,
            nodes,
            counted: counts[shard.id] ?? shard,
            chosen: shard.id === chosen
          },
          shard.id
        ))
      }
    ),
    /* @__PURE__ */ a3("p", { class: "actions", children: [
      from > 0 && /* @__PURE__ */ a3("a", { href: address("shards"), children: "First page" }),
      from + ROWS_MAX2 < shards.length && /* @__PURE__ */ a3("a", { href: address("shards", { from: `${from + ROWS_MAX2}` }), children: "Next page" })
    ] }),
    /* @__PURE__ */ a3(Shell, { command: "shard list" })
  ] });
}
function Line2({ shard, nodes, counted, chosen }) {
  let row = _2(null);
  return y2(() => {
    chosen && row.current?.scrollIntoView({ block: "center" });
  }, [chosen]), /* @__PURE__ */ a3("tr", { ref: row, "aria-current": chosen ? "true" : void 0, children: [
    /* @__PURE__ */ a3("th", { scope: "row", children: shard.id }),
    /* @__PURE__ */ a3("td", { children: obstacle(shard, nodes) !== "" ? /* @__PURE__ */ a3("span", { class: "state bad", children: obstacle(shard, nodes) }) : /* @__PURE__ */ a3(NodeLink, { id: shard.leader }) }),
    nodes.map(({ id }) => /* @__PURE__ */ a3("td", { class: id === shard.leader ? "leads" : "copy", children: role(shard, id) }, id)),
    /* @__PURE__ */ a3("td", { children: about(counted) + count(counted.keys) }),
    /* @__PURE__ */ a3("td", { children: about(counted) + bytes(counted.bytes) })
  ] });
}
function role({ leader, replicas, learners, change }, id) {
  return id === leader ? "leader" : change?.to === id ? `${change.step} ${count(100 * change.progress)} %` : learners.includes(id) ? "copying" : replicas.includes(id) ? "follower" : "";
}

// src/pages/slow.tsx
var PLACES = {
  get: ["document", "key"],
  put: ["document", "key"],
  delete: ["document", "key"],
  range: ["keys", "prefix"],
  scan: ["keys", "prefix"]
};
function Slow({ view: { cluster } }) {
  let { value, failure, again } = useLoaded((signal) => admin.listSlow({}, { signal }));
  return /* @__PURE__ */ a3($, { children: [
    /* @__PURE__ */ a3(Title, { text: "Slowest calls" }),
    /* @__PURE__ */ a3("p", { children: [
      "The slowest calls that ",
      value?.node ?? cluster?.status.node ?? "the node",
      " served in the last hour. Other nodes list their own."
    ] }),
    failure && /* @__PURE__ */ a3(Failure, { error: failure }),
    value && /* @__PURE__ */ a3(
      Table,
      {
        label: "Slowest calls",
        heads: ["Call", "Key", "Duration", "Queue", "Log", "Majority", "Apply", "Time", "Error"],
        children: value.calls.map((call) => /* @__PURE__ */ a3(Line3, { call }, `${call.beganMs} ${call.key} ${call.seconds}`))
      }
    ),
    /* @__PURE__ */ a3("p", { class: "actions", children: /* @__PURE__ */ a3("button", { type: "button", onClick: again, children: "Refresh" }) }),
    /* @__PURE__ */ a3("h2", { children: "Stages of a write" }),
    /* @__PURE__ */ a3("dl", { class: "pairs", children: [
      /* @__PURE__ */ a3("dt", { children: "Queue" }),
      /* @__PURE__ */ a3("dd", { children: "Until the shard's leader accepts the write. High under heavy load or without a leader." }),
      /* @__PURE__ */ a3("dt", { children: "Log" }),
      /* @__PURE__ */ a3("dd", { children: "Until the write is on the leader's disk. High if that disk is slow." }),
      /* @__PURE__ */ a3("dt", { children: "Majority" }),
      /* @__PURE__ */ a3("dd", { children: "Until a majority of replicas has the write. High if their disks or the network are slow." }),
      /* @__PURE__ */ a3("dt", { children: "Apply" }),
      /* @__PURE__ */ a3("dd", { children: "Until the write is visible to reads. High if the storage engine is falling behind." })
    ] }),
    /* @__PURE__ */ a3(Shell, { command: "slow" })
  ] });
}
function Line3({ call }) {
  let { op, key, moreKeys, beganMs, seconds: seconds2, stages, reason } = call, way = stages && [
    stages.queueSeconds,
    stages.logSeconds,
    stages.majoritySeconds,
    stages.applySeconds
  ];
  return /* @__PURE__ */ a3("tr", { children: [
    /* @__PURE__ */ a3("th", { scope: "row", children: op.replaceAll("_", " ") }),
    /* @__PURE__ */ a3("td", { children: [
      /* @__PURE__ */ a3(KeyLink, { op, name: key }),
      " ",
      moreKeys > 0 && /* @__PURE__ */ a3("small", { children: [
        "and ",
        moreKeys,
        " more"
      ] })
    ] }),
    /* @__PURE__ */ a3("td", { children: duration(seconds2) }),
    [0, 1, 2, 3].map((stage) => /* @__PURE__ */ a3("td", { children: way ? duration(way[stage] ?? 0) : "" }, stage)),
    /* @__PURE__ */ a3("td", { children: clock(Number(beganMs)) }),
    /* @__PURE__ */ a3("td", { children: reason })
  ] });
}
function KeyLink({ op, name }) {
  let place = PLACES[op];
  if (place === void 0 || name === "" || name.endsWith("…"))
    return /* @__PURE__ */ a3($, { children: visible(name) });
  let [page, field] = place;
  return /* @__PURE__ */ a3("a", { href: address(page, { [field]: name }), children: visible(name) });
}

// src/main.tsx
var PAGES = {
  "": Overview,
  keys: Keys,
  document: Document,
  new: New,
  shards: Shards,
  node: NodePage,
  slow: Slow,
  backups: Backups
}, LINKS = [
  ["", "Overview", [""]],
  ["keys", "Documents", ["keys", "document", "new"]],
  ["shards", "Shards", ["shards"]],
  ["node", "Nodes", ["node"]],
  ["slow", "Slow calls", ["slow"]],
  ["backups", "Backups", ["backups"]]
];
function Console() {
  let hash = useHash(), view = useCluster(), route = parse(hash), page = Object.hasOwn(PAGES, route.page) ? route.page : "", Content2 = PAGES[page], main = _2(null), before = _2(hash);
  return y2(() => {
    before.current !== hash && !main.current?.contains(document.activeElement) && (main.current?.querySelector("h1")?.focus({ preventScroll: !0 }), scrollTo(0, 0)), before.current = hash;
  }, [hash]), /* @__PURE__ */ a3($, { children: [
    /* @__PURE__ */ a3("header", { children: [
      /* @__PURE__ */ a3("a", { class: "logo", href: address(""), children: "kvstore" }),
      /* @__PURE__ */ a3("nav", { "aria-label": "Pages", children: LINKS.map(([to, name, pages]) => /* @__PURE__ */ a3("a", { href: address(to), "aria-current": pages.includes(page) ? "page" : void 0, children: name }, to)) }),
      /* @__PURE__ */ a3(Find, {})
    ] }),
    /* @__PURE__ */ a3(Silence, { view }),
    /* @__PURE__ */ a3("main", { ref: main, children: /* @__PURE__ */ a3(Content2, { route, view }, hash) }),
    /* @__PURE__ */ a3("footer", { children: [
      view.cluster && `Served by ${view.cluster.status.node}, version ${view.cluster.status.version}. `,
      /* @__PURE__ */ a3("a", { href: "licences.txt", children: "Licences" })
    ] })
  ] });
}
function Silence({ view: { cluster, failure, heard } }) {
  return /* @__PURE__ */ a3("div", { role: "alert", children: failure && /* @__PURE__ */ a3("p", { class: "silence", children: [
    /* @__PURE__ */ a3("strong", { children: cluster ? `${cluster.status.node} has not responded since ${clock(heard)}.` : "The node is not responding." }),
    " ",
    failure.reason === "" ? "Start it, or open the console of another node. This page reconnects automatically." : `${failure.message} ${advice(failure)}`
  ] }) });
}
J(/* @__PURE__ */ a3(Console, {}), document.body);
