package example;

import jakarta.servlet.http.HttpSession;
import java.io.Serializable;
import java.util.Collections;
import java.util.List;
import org.springframework.security.web.csrf.CsrfToken;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RestController;

/** The HTTP API. Spring Security's defaults add /login, /logout and CSRF protection. */
@RestController
class ShopController {
  record CartItem(String name) implements Serializable {}

  private final Catalog catalog;

  ShopController(Catalog catalog) {
    this.catalog = catalog;
  }

  @GetMapping("/products")
  List<Catalog.Product> products() {
    return catalog.products();
  }

  @PostMapping("/products/{name}/restock")
  Catalog.Product restock(@PathVariable String name) {
    return catalog.restock(name);
  }

  @GetMapping("/cart")
  List<Object> cart(HttpSession session) {
    return Collections.list(session.getAttributeNames()).stream()
        .filter(name -> name.startsWith("cart/"))
        .sorted()
        .map(session::getAttribute)
        .toList();
  }

  /** Uses one attribute per item, so that concurrent requests keep each other's items. */
  @PostMapping("/cart/{name}")
  void add(@PathVariable String name, HttpSession session) {
    session.setAttribute("cart/" + name, new CartItem(name));
  }

  @GetMapping("/csrf")
  String csrf(CsrfToken token) {
    return token.getToken();
  }
}
