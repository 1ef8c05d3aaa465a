"""Headless Chromium, with the few steps that the tests need."""

import base64
import shutil
from urllib.parse import urljoin

from axe_selenium_python import Axe
from selenium import webdriver
from selenium.webdriver.common.by import By

from grove import wait_until

FLAGS = [
    "--headless=new",
    "--no-sandbox",
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--hide-scrollbars",
    "--font-render-hinting=none",
    "--disable-lcd-text",
    # The browser talks only to the cluster of the test.
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
]


class Browser:
    def __init__(self):
        options = webdriver.ChromeOptions()
        options.binary_location = shutil.which("chromium")
        options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
        for flag in FLAGS:
            options.add_argument(flag)
        self.driver = webdriver.Chrome(options, webdriver.ChromeService(shutil.which("chromedriver")))
        self.script = self.driver.execute_script
        self.devtools = self.driver.execute_cdp_cmd

    def open(self, address):
        self.driver.get(urljoin(self.driver.current_url, address))

    def close_pages(self):
        first, *others = self.driver.window_handles
        for window in others:
            self.driver.switch_to.window(window)
            self.driver.close()
        self.driver.switch_to.window(first)
        self.driver.get("about:blank")

    def screen(self, width, scheme):
        metrics = {"width": width, "height": 700, "deviceScaleFactor": 1, "mobile": False}
        self.devtools("Emulation.setDeviceMetricsOverride", metrics)
        self.devtools("Emulation.setEmulatedMedia", {"features": [{"name": "prefers-color-scheme", "value": scheme}]})

    def text(self, selector="body"):
        return self.script("return document.querySelector(arguments[0])?.innerText ?? ''", selector)

    def count(self, selector):
        return self.script("return document.querySelectorAll(arguments[0]).length", selector)

    def shows(self, text, selector="body", seconds=30):
        try:
            wait_until(repr(text), lambda: text in self.text(selector), seconds)
        except AssertionError as error:
            raise AssertionError(f"{error}; the page shows:\n{self.text()}") from None

    def click(self, label):
        self.driver.find_element(By.XPATH, f"(//a | //button)[normalize-space() = '{label}']").click()

    def follow(self, label):
        """Clicks a link or a button, and waits for the next page."""
        self.script("window.isOld = true")
        self.click(label)
        wait_until("the next page", lambda: self.script("return !window.isOld && document.readyState == 'complete'"))

    def fill(self, name, text):
        field = self.driver.find_element(By.NAME, name)
        field.clear()
        field.send_keys(text)

    def log_in(self, address, token):
        self.open(address)
        self.fill("token", token)
        self.follow("Log in")

    def console(self):
        """The messages since the last call."""
        return [entry["message"] for entry in self.driver.get_log("browser")]

    def violations(self):
        axe = Axe(self.driver)
        if not self.script("return Boolean(window.axe)"):
            axe.inject()
        found = self.script("return axe.run({preload: false, resultTypes: ['violations']}).then(all => all.violations)")
        return [(rule["id"], node["html"], node["failureSummary"]) for rule in found for node in rule["nodes"]]

    def save_picture(self, file):
        size = self.devtools("Page.getLayoutMetrics", {})["cssContentSize"]
        picture = self.devtools("Page.captureScreenshot", {"captureBeyondViewport": True, "clip": size | {"scale": 1}})
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(base64.b64decode(picture["data"]))
