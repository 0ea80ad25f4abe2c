package bookshop;

import jakarta.servlet.http.HttpSession;
import jakarta.validation.Valid;
import jakarta.validation.constraints.Email;
import jakarta.validation.constraints.Min;
import java.io.Serializable;
import java.util.List;
import org.springframework.security.core.Authentication;
import org.springframework.security.core.session.SessionInformation;
import org.springframework.security.core.session.SessionRegistry;
import org.springframework.security.web.WebAttributes;
import org.springframework.security.web.csrf.CsrfToken;
import org.springframework.ui.Model;
import org.springframework.validation.BindingResult;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.ModelAttribute;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RequestParam;
import org.springframework.web.bind.annotation.RestController;
import org.springframework.web.servlet.ModelAndView;
import org.springframework.web.servlet.mvc.support.RedirectAttributes;

@RestController
class VisitorController {
  record Subscription(@Email String email, @Min(1) Integer months) implements Serializable {}

  private static final String ERRORS = BindingResult.MODEL_KEY_PREFIX + "subscription";

  private final Cart cart;
  private final SessionRegistry registry;

  VisitorController(Cart cart, SessionRegistry registry) {
    this.cart = cart;
    this.registry = registry;
  }

  @GetMapping("/csrf")
  String csrf(CsrfToken token) {
    return token.getToken();
  }

  // Returns no body, because Spring MVC saves session-scoped beans after it has sent the body.
  @PostMapping("/cart")
  void add(@RequestParam String title) {
    cart.add(title);
  }

  @GetMapping("/cart")
  String cart() {
    return cart.titles().toString();
  }

  @PostMapping("/newsletter")
  ModelAndView subscribe(
      @Valid @ModelAttribute Subscription subscription,
      BindingResult errors,
      RedirectAttributes redirect) {
    redirect.addFlashAttribute("subscription", subscription);
    redirect.addFlashAttribute(ERRORS, errors);
    return new ModelAndView("redirect:/newsletter");
  }

  @GetMapping("/newsletter")
  List<String> newsletter(Model model) {
    if (!(model.getAttribute(ERRORS) instanceof BindingResult errors)) {
      return List.of();
    }
    return errors.getFieldErrors().stream()
        .map(error ->
            error.getCode() + " " + error.getRejectedValue() + ": " + error.getDefaultMessage())
        .sorted()
        .toList();
  }

  @GetMapping("/login-failure")
  String loginFailure(HttpSession session) {
    var failure = (Throwable) session.getAttribute(WebAttributes.AUTHENTICATION_EXCEPTION);
    return failure + ", caused by " + failure.getCause();
  }

  @GetMapping("/account/sessions")
  String sessions(Authentication user, HttpSession current) {
    return registry.getAllSessions(user.getPrincipal(), false).stream()
        .map(session -> session.getSessionId().equals(current.getId()) ? "current" : "other")
        .sorted()
        .toList()
        .toString();
  }

  @PostMapping("/account/logout-everywhere")
  void logoutEverywhere(Authentication user) {
    registry.getAllSessions(user.getPrincipal(), false).forEach(SessionInformation::expireNow);
  }
}
