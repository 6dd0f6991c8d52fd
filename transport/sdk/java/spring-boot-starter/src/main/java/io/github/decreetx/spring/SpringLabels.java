package io.github.decreetx.spring;

import java.util.LinkedHashMap;
import java.util.Map;
import java.util.function.Supplier;
import org.springframework.util.ClassUtils;
import org.springframework.util.StringUtils;
import org.springframework.web.context.request.RequestContextHolder;
import org.springframework.web.context.request.ServletRequestAttributes;

/** Supplies the labels "app" and "route". The application's name may be null. */
record SpringLabels(String application) implements Supplier<Map<String, String>> {
    private static final boolean HAS_WEB = ClassUtils.isPresent("jakarta.servlet.http.HttpServletRequest", SpringLabels.class.getClassLoader())
            && ClassUtils.isPresent("org.springframework.web.context.request.ServletRequestAttributes", SpringLabels.class.getClassLoader());

    @Override
    public Map<String, String> get() {
        Map<String, String> labels = new LinkedHashMap<>();
        labels.put("app", application);
        labels.put("route", HAS_WEB ? Web.route() : null);
        labels.values().removeIf(value -> !StringUtils.hasText(value));
        return labels;
    }

    /** This is a class of its own, so that the rest loads without Spring Web. */
    private static final class Web {
        /** Spring MVC's HandlerMapping.BEST_MATCHING_PATTERN_ATTRIBUTE. */
        private static final String PATTERN = "org.springframework.web.servlet.HandlerMapping.bestMatchingPattern";

        /** Returns the method and the pattern of the thread's request, or null. The path itself could contain personal data. */
        static String route() {
            try {
                return RequestContextHolder.getRequestAttributes() instanceof ServletRequestAttributes current
                        && current.getAttribute(PATTERN, ServletRequestAttributes.SCOPE_REQUEST) instanceof String pattern
                        ? current.getRequest().getMethod() + " " + pattern : null;
            } catch (IllegalStateException e) {
                return null; // The thread has inherited a request that has ended.
            }
        }
    }
}
